//! Shell completion. clap completes commands and options; topics, groups and nodes are fetched from the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::time::Duration;

use chronik_admin::{Layout, list_groups, list_tables, list_transactions, list_users};
use chronik_client::{Client, Deadline};
use clap::CommandFactory as _;
use clap_complete::CompleteEnv;
use clap_complete::engine::CompletionCandidate;

use crate::arguments::Arguments;
use crate::profile::Target;

/// The variable that a shell sets to request completions. It avoids the prefix `CHRONIK_`, which is reserved for
/// settings.
pub(crate) const VARIABLE: &str = "_CHRONIK_COMPLETE";
/// How long a completion waits for the cluster.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(300);

/// Handles a shell's completion request. Returns false if this invocation is not one.
pub(crate) fn complete(arguments: &[OsString]) -> Result<bool, clap::Error> {
    let current = std::env::current_dir().ok();
    CompleteEnv::with_factory(Arguments::command).var(VARIABLE).try_complete(arguments, current.as_deref())
}

/// Returns the path and file name by which this program was invoked, for use in the completion script.
pub(crate) fn program() -> (String, String) {
    let path = std::env::args().next().unwrap_or_else(|| "chronik".to_owned());
    let name = Path::new(&path).file_name().and_then(OsStr::to_str).unwrap_or("chronik").to_owned();
    (path, name)
}

pub(crate) fn topics(current: &OsStr) -> Vec<CompletionCandidate> {
    candidates(current, |client, deadline| {
        let layout = Layout::fetch_all(client, deadline).ok()?;
        Some(layout.topics.keys().map(ToString::to_string).collect())
    })
}

/// The table of a deleted topic is also offered by its id.
pub(crate) fn tables(current: &OsStr) -> Vec<CompletionCandidate> {
    candidates(current, |client, deadline| {
        let tables = list_tables(client, deadline).ok()?.tables.into_iter();
        let names = tables.flat_map(|it| [it.topic, (!it.has_topic).then_some(it.id)]).flatten();
        Some(names.collect::<BTreeSet<_>>().into_iter().collect())
    })
}

pub(crate) fn groups(current: &OsStr) -> Vec<CompletionCandidate> {
    candidates(current, |client, deadline| {
        Some(list_groups(client, deadline).groups.into_iter().map(|group| group.id).collect())
    })
}

pub(crate) fn users(current: &OsStr) -> Vec<CompletionCandidate> {
    candidates(current, |client, deadline| {
        Some(list_users(client, deadline).ok()?.into_iter().map(|user| user.user).collect())
    })
}

pub(crate) fn transactions(current: &OsStr) -> Vec<CompletionCandidate> {
    candidates(current, |client, deadline| {
        Some(
            list_transactions(client, &[], deadline)
                .ok()?
                .into_iter()
                .map(|it| it.transactional_id)
                .collect(),
        )
    })
}

pub(crate) fn nodes(current: &OsStr) -> Vec<CompletionCandidate> {
    candidates(current, |client, _| Some(client.nodes().iter().map(|node| node.id.to_string()).collect()))
}

/// Returns the names from `fetch` that start with `current`, or none if the cluster does not respond in time.
fn candidates(
    current: &OsStr,
    fetch: impl FnOnce(&Client, Deadline) -> Option<Vec<String>>,
) -> Vec<CompletionCandidate> {
    let Some(current) = current.to_str() else { return Vec::new() };
    let variables: BTreeMap<String, String> = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect();
    let typed = |names: &[&str]| {
        let mut words = std::env::args().skip_while(|word| !names.contains(&word.as_str()));
        words.nth(1)
    };
    let (bootstrap, profile) = (typed(&["-b", "--bootstrap", "--bootstrap-server"]), typed(&["--profile"]));
    let settings = typed(&["--command-config"]);
    let target = Target::find(bootstrap.as_deref(), profile.as_deref(), &variables)
        .and_then(|target| target.with_settings(settings.as_deref(), &[], &variables));
    let Ok(target) = target else { return Vec::new() };
    let deadline = Deadline::after(LOOKUP_TIMEOUT);
    let names = Client::connect(&target.bootstrap, deadline).ok().and_then(|client| fetch(&client, deadline));
    let names = names.unwrap_or_default().into_iter().filter(|name| name.starts_with(current));
    names.map(CompletionCandidate::new).collect()
}
