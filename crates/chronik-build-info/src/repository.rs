//! Reads the checked-out commit from a repository's files. The `git` program may be missing, as under `cargo install`,
//! and it refuses a repository that belongs to another user.
#![expect(clippy::disallowed_methods, reason = "the compiler has no `Disk`")]

use std::path::{Path, PathBuf};
use std::process::Command;

/// The checked-out commit of a work tree.
#[derive(Debug, Default)]
pub(crate) struct Head {
    /// The commit id, or the empty string if it is unknown.
    pub(crate) commit: String,
    /// Existing files of which at least one changes if the commit does.
    pub(crate) sources: Vec<PathBuf>,
}

/// Reads the commit of the work tree at `root`. A repository in a parent directory is another project's, and is ignored.
pub(crate) fn read_head(root: &Path) -> Head {
    let mut sources = Vec::new();
    let commit = resolve(root, &mut sources).unwrap_or_default();
    Head { commit, sources }
}

fn resolve(root: &Path, sources: &mut Vec<PathBuf>) -> Option<String> {
    // In a linked work tree or a submodule, `.git` is a file that names the directory.
    let git_dir = match read(&root.join(".git")) {
        Some(link) => root.join(link.strip_prefix("gitdir: ")?),
        None => root.join(".git"),
    };
    let common_dir = git_dir.join(read(&git_dir.join("commondir")).unwrap_or_default());
    let mut track = |path: PathBuf| {
        let text = read(&path)?;
        sources.push(path);
        Some(text)
    };
    let head = track(git_dir.join("HEAD"))?;
    let Some(branch) = head.strip_prefix("ref: ") else { return Some(head) };
    if let Some(commit) = track(common_dir.join(branch)) {
        return Some(commit);
    }
    if track(common_dir.join("reftable/tables.list")).is_some() {
        // The reftable format is binary.
        track(git_dir.join("reftable/tables.list"));
        let output = Command::new("git").arg("--git-dir").arg(&git_dir).args(["rev-parse", "HEAD"]).output();
        return Some(String::from_utf8(output.ok()?.stdout).ok()?.trim().to_owned());
    }
    // The next commit creates the branch's file, which cannot be tracked yet. It also extends the reflog.
    track(git_dir.join("logs/HEAD"));
    let packed = track(common_dir.join("packed-refs"))?;
    packed.lines().find_map(|line| line.strip_suffix(branch)?.strip_suffix(' ')).map(str::to_owned)
}

fn read(path: &Path) -> Option<String> {
    Some(String::from_utf8_lossy(&std::fs::read(path).ok()?).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn git(dir: &Path, arguments: &str) -> String {
        let output = Command::new("git")
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            .current_dir(dir)
            .args(["-c", "user.name=test", "-c", "user.email=test@example.invalid"])
            .args(arguments.split(' '))
            .output()
            .unwrap();
        assert!(output.status.success(), "git {arguments}: {output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Checks the commit, and that another commit changes a tracked file.
    fn check(dir: &Path) {
        let head = read_head(dir);
        assert_eq!(head.commit, git(dir, "rev-parse HEAD"));
        let contents = || head.sources.iter().map(|path| read(path)).collect::<Vec<_>>();
        let before = contents();
        assert!(before.iter().all(Option::is_some));
        git(dir, "commit --allow-empty -m next");
        assert_ne!(contents(), before);
    }

    #[test]
    fn commit_is_read_and_tracked_in_each_repository_layout() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        git(dir, "init");
        assert_eq!(read_head(dir).commit, "");
        git(dir, "commit --allow-empty -m first");
        check(dir);
        git(dir, "pack-refs --all");
        check(dir);
        git(dir, "worktree add linked");
        check(&dir.join("linked"));
        git(dir, "checkout --detach");
        check(dir);
    }

    #[test]
    fn repository_of_a_parent_directory_is_ignored() {
        let temporary = tempfile::tempdir().unwrap();
        git(temporary.path(), "init");
        git(temporary.path(), "commit --allow-empty -m first");
        let unpacked = temporary.path().join("unpacked");
        std::fs::create_dir(&unpacked).unwrap();
        let head = read_head(&unpacked);
        assert_eq!((head.commit.as_str(), head.sources.len()), ("", 0));
    }
}
