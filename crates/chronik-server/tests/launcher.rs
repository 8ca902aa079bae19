//! The `chronik` launcher, and `--version`.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

const LAUNCHER: &str = env!("CARGO_BIN_EXE_chronik");
const SERVER: &str = env!("CARGO_BIN_EXE_chronik-server");

/// Runs a program without any environment, and returns its exit code and all its output.
fn run(program: impl AsRef<Path>, arguments: &[&str]) -> (Option<i32>, String) {
    let output = Command::new(program.as_ref()).env_clear().args(arguments).output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn version_names_the_program_the_version_and_the_commit() {
    let commit: Option<&str> = chronik_build_info::commit!();
    let suffix = if cfg!(debug_assertions) { " unoptimized" } else { "" };
    let version = format!("{} ({}){suffix}\n", env!("CARGO_PKG_VERSION"), commit.unwrap_or("unknown commit"));
    assert_eq!(run(SERVER, &["--version"]), (Some(0), format!("chronik-server {version}")));
    assert_eq!(run(LAUNCHER, &["--version"]), (Some(0), format!("chronik {version}")));
}

#[test]
fn launcher_behaves_like_a_link_to_the_server() {
    let [linked, launched] = [SERVER, LAUNCHER].map(|target| {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("chronik");
        symlink(target, &link).unwrap();
        [&[][..], &["--help"], &["topic", "no such"], &["server", "--version"]].map(|words| run(&link, words))
    });
    assert_eq!(launched, linked);
    assert_eq!(launched.map(|(code, _)| code), [2, 0, 2, 0].map(Some));
}

#[test]
fn launcher_without_a_server_names_the_remedy() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let alone = dir.path().join("chronik");
    std::fs::hard_link(LAUNCHER, &alone).unwrap();
    let (code, text) = run(&alone, &["status"]);
    assert_eq!(code, Some(127));
    assert!(text.contains("chronik-server in the same directory"), "{text}");
    symlink(&alone, dir.path().join("chronik-server")).unwrap();
    assert!(run(&alone, &["status"]).1.contains("it is this launcher"));
}
