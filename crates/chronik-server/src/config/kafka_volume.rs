//! Moves the node's directories into Kafka's, if the settings name a volume that Kafka has written (ADR 71).

use chronik_disk::RealDisk;
use chronik_import::Identity;
use chronik_security::DelegationTokenKey;

use super::options::Config;
use crate::data_dir::kafka_volume::{COPY_DIR, CopyState, KafkaVolume};

impl Config {
    /// Points `data_dir` and `metadata_log_dir` at Chronik's copy. Unless `node.id` is set, the node takes Kafka's.
    pub(super) fn resolve_kafka_volume(&mut self) {
        if !self.values.is_set("data.dir") {
            return;
        }
        let volume = KafkaVolume::find(&self.data_dir, self.metadata_log_dir.as_deref());
        // If only the metadata disk has a copy, the data disk is missing. The directory ids report that.
        if let Some(dir) = &mut self.metadata_log_dir
            && (volume.is_some() || dir.join(COPY_DIR).is_dir())
        {
            dir.push(COPY_DIR);
        }
        let Some(volume) = volume else { return };
        let outer = std::mem::replace(&mut self.data_dir, volume.copy_dir());
        if let Some(dir) = self.values.log_dirs.iter_mut().find(|dir| **dir == outer) {
            dir.clone_from(&self.settings.data_dir);
        }
        if volume.metadata_dir == volume.log_dir {
            self.metadata_log_dir = None;
        }
        if !self.values.is_set("node.id") {
            self.node_id = match volume.state() {
                Ok(CopyState::Imported(marker)) => marker.node_id,
                Ok(_) | Err(_) => {
                    Identity::read(&RealDisk, &volume.log_dir).map_or(self.node_id, |it| it.node_id)
                }
            };
            self.values.choose("node.id", self.node_id.to_string());
        }
        self.kafka_volume = Some(volume);
    }

    /// `delegation.token.secret.key`, if it is set.
    pub(crate) fn delegation_token_key(&self) -> Option<DelegationTokenKey> {
        self.delegation_token_secret_key.as_ref().map(DelegationTokenKey::new)
    }
}
