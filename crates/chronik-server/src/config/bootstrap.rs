//! Applies `cluster.bootstrap.enabled=false`. A node with contacts never bootstraps, so the other nodes in its settings
//! become its contacts, as if `cluster.join` named them. A node without any is refused.

use super::contacts::{Contact, Contacts};
use super::directory::Directory;
use super::options::Config;
use super::peers::Peers;
use crate::data_dir::directories::is_used;

const ENABLED: &str = "cluster.bootstrap.enabled";

impl Config {
    /// Makes a node that has no cluster yet join the other nodes in its settings, if it may not bootstrap one.
    pub(super) fn join_instead_of_bootstrapping(&mut self) {
        if self.cluster_bootstrap_enabled
            || !self.contacts().is_empty()
            || self.kafka_volume.is_some()
            || Directory::inspect(&self.data_dir).has_log && is_used(&self.data_dir)
        {
            return;
        }
        let listed = self.cluster_peers.iter().flat_map(Peers::as_slice);
        let others: Vec<Contact> = listed.filter(|peer| peer.id != self.node_id).map(Contact::of).collect();
        if self.kraft.as_ref().is_some_and(|kraft| !kraft.servers.is_empty()) {
            self.join_bootstrap_servers();
        }
        match &mut self.kraft {
            Some(kraft) => {
                kraft.servers.clear();
                kraft.contacts.extend(others);
            }
            None if others.is_empty() => {}
            None => self.cluster_join = Some(Contacts(others)),
        }
        if !self.contacts().is_empty() {
            self.values.warn(format!(
                "The data directory {} has no cluster, and {} is 'false', so this node waits to join one. If it should \
                 have data, mount its volume. To {} cluster, start its nodes once without that setting",
                self.data_dir.display(),
                self.values.written(ENABLED),
                self.bootstrap_action()
            ));
        }
    }

    /// Refuses an empty directory if the node may not bootstrap a cluster, and knows none to join.
    pub(crate) fn check_bootstrap(&self) -> Result<(), String> {
        if self.cluster_bootstrap_enabled
            || !self.contacts().is_empty()
            || Directory::inspect(&self.data_dir).has_log
        {
            return Ok(());
        }
        Err(format!(
            "the data directory {} has no cluster, and {} is 'false'; mount the node's volume, or name a running \
             cluster in CHRONIK_CLUSTER_JOIN. To {} cluster, start the node once without that setting",
            self.data_dir.display(),
            self.values.written(ENABLED),
            self.bootstrap_action()
        ))
    }

    fn bootstrap_action(&self) -> &'static str {
        if self.restore.is_some() { "restore the" } else { "bootstrap a new" }
    }
}
