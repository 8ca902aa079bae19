//! `support-bundle`: writes the cluster's state into one archive for a bug report.
//!
//! `collect` gathers the files, `redact` removes credentials from them, and `archive` writes them.

mod archive;
mod collect;
mod redact;

use std::collections::BTreeMap;
use std::path::PathBuf;

use chronik_admin::iso_time;
use chronik_client::{Address, parse_addresses};
use clap::Args;
use serde_json::json;

use crate::clock::now;
use crate::error::{CliError, Exit};
use crate::output::{Table, bytes, note};
use crate::session::Session;

/// The maximum size of one file, before compression.
const FILE_BYTES_MAX: usize = 16 << 20;
/// The maximum size of all files, before compression.
const BUNDLE_BYTES_MAX: usize = 256 << 20;
/// The port of `--http` if it has none.
const HTTP_PORT: u16 = 9644;

/// Collect versions, settings, health, metrics and logs into an archive for a bug report.
#[derive(Debug, Args)]
#[command(
    after_help = "It needs no quorum, and ends within 30 s plus three times --timeout. The archive has names and addresses, \
 but no secrets and no records. If something cannot be collected, the archive is still written, and the exit code is \
 1.\n\nExamples:\n  chronik support-bundle"
)]
pub(crate) struct Arguments {
    /// Write this new file. [default: chronik-support-TIME.tar.gz]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Also read these HTTP ports, of nodes that serve no clients.
    #[arg(long, value_name = "HOST[:PORT],…")]
    http: Option<String>,
}

/// The contents of an archive.
#[derive(Debug, Default)]
struct Bundle {
    files: BTreeMap<String, String>,
    /// The reason for each file or directory that is absent or partial.
    missing: BTreeMap<String, String>,
}

impl Bundle {
    /// Adds a file. It is truncated after a line if it exceeds a size limit.
    fn add(&mut self, name: String, mut text: String) {
        let used: usize = self.files.values().map(String::len).sum();
        let limit = FILE_BYTES_MAX.min(BUNDLE_BYTES_MAX - used);
        if text.len() > limit {
            let kept = text[..text.floor_char_boundary(limit)].rfind('\n').map_or(0, |end| end + 1);
            self.omit(&name, &format!("truncated from {} to {kept} bytes by the size limit", text.len()));
            text.truncate(kept);
            text.shrink_to_fit();
        }
        self.files.insert(name, text);
    }

    /// Records why a file is absent or partial.
    fn omit(&mut self, name: &str, reason: &str) {
        let reasons = self.missing.entry(name.to_owned()).or_default();
        if !reasons.is_empty() {
            reasons.push_str("; ");
        }
        reasons.push_str(&redact::text(reason));
    }
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let ports = arguments.http.as_deref().map(|text| parse_addresses(text, HTTP_PORT)).transpose();
    let ports: Vec<Address> =
        ports.map_err(|error| CliError::Usage(format!("invalid --http: {error}")))?.unwrap_or_default();
    let time = now();
    let created = iso_time(time).unwrap_or_default();
    let seconds = created.split('.').next().unwrap_or_default().replace(['-', ':'], "");
    let name = format!("chronik-support-{seconds}Z");
    let path = arguments.file.clone().unwrap_or_else(|| format!("{name}.tar.gz").into());
    archive::check_absent(&path)?;

    note("collecting the support bundle");
    let Bundle { mut files, missing } = collect::collect(session, &ports);
    let is_complete = missing.is_empty();
    let platform = format!("{} {}", std::env::consts::OS, std::env::consts::ARCH);
    let manifest = json!({
        "is_complete": is_complete,
        "missing": missing,
        "created": created,
        "tool": { "version": crate::version(), "platform": platform },
    });
    files.insert("manifest.json".to_owned(), format!("{manifest:#}\n"));
    let directory = if is_complete { name } else { format!("{name}-incomplete") };
    archive::write(&path, &directory, &files, time)?;

    if session.is_json() {
        let sizes: BTreeMap<_, _> = files.iter().map(|(name, text)| (name, text.len())).collect();
        session.output.json(&json!({
            "path": path.to_string_lossy(), "is_complete": is_complete, "files": sizes, "missing": missing
        }))?;
    } else {
        let kind = if is_complete { "the" } else { "an incomplete" };
        session.output.data_line(&format!("Wrote {kind} support bundle to {}", path.display()))?;
        let mut table = Table::new(&["FILE", ">SIZE"]);
        for (name, text) in &files {
            table.row([name.clone(), bytes(text.len() as u64)]);
        }
        session.output.table(&table)?;
        for (name, reason) in &missing {
            session.output.data_line(&format!("not collected: {name}: {reason}"))?;
        }
    }
    session.output.remark("the archive has names and addresses of nodes, topics, groups and clients")?;
    Ok(if is_complete { Exit::Success } else { Exit::Code(1) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_beyond_the_size_limits_are_truncated_and_reported() {
        let line = format!("{}\n", "é".repeat(500));
        let mut bundle = Bundle::default();
        bundle.add("small".to_owned(), line.clone());
        assert!(bundle.missing.is_empty());
        for number in 0..=BUNDLE_BYTES_MAX / FILE_BYTES_MAX {
            bundle.add(number.to_string(), line.repeat(FILE_BYTES_MAX / line.len() + 1));
            assert!(bundle.missing[&number.to_string()].starts_with("truncated from "));
        }
        assert!(
            bundle.files.values().all(|text| text.len() <= FILE_BYTES_MAX && text.len() % line.len() == 0)
        );
        assert!(bundle.files.values().map(String::len).sum::<usize>() <= BUNDLE_BYTES_MAX);
    }
}
