//! Records each broker's static retention settings for the checkpoints, and carries them over in a restore.

use chronik_metadata::{
    CONSISTENT_RESTORE_FORMAT, ConfigMap, ConfigResource, MetadataImage, ReportRetentionSettings, SetConfig,
};
use chronik_remote::restore::retention::{
    self, CHECKPOINT_RETENTION, MIN_COMPACTION_LAG, OFFSETS_RETENTION, SETTINGS,
};
use chronik_types::Term;

use super::RemoteControl;
use crate::remote::Failure;

/// How often a node warns that the cluster still has the unlimited retention that its restore has assumed.
const REMINDER_MS: u64 = 3_600_000;

impl RemoteControl {
    fn static_retention_settings(&self) -> ConfigMap {
        let (config, cleaner) = (&self.cluster.config, self.cluster.configs.entry("log.cleaner.enable"));
        let is_cleaner_off =
            cleaner.and_then(|it| it.value.as_ref()).is_some_and(|it| it.eq_ignore_ascii_case("false"));
        let value = |name: &str, default: &str| match name {
            OFFSETS_RETENTION => config.offsets_retention_minutes.to_string(),
            CHECKPOINT_RETENTION => config.remote_checkpoint_retention_ms.to_string(),
            MIN_COMPACTION_LAG if is_cleaner_off => i64::MAX.to_string(),
            _ => config.topic_values.get(name).unwrap_or(default).to_owned(),
        };
        SETTINGS.into_iter().map(|(name, default)| (name.to_owned(), value(name, default))).collect()
    }

    /// Keeps this node's report up to date. Of a dedicated controller's, only the checkpoints' retention counts.
    pub(super) async fn report_retention_settings(&self) {
        let (node, values) = (self.cluster.node_id(), self.static_retention_settings());
        loop {
            self.wait_until(|image| {
                CONSISTENT_RESTORE_FORMAT <= image.format_version()
                    && image.retention_settings_of(node) != Some(&values)
            })
            .await;
            let report = ReportRetentionSettings { node_id: node.get(), values: values.clone() };
            if let Err(error) = self.cluster.propose(vec![report.into()]).await {
                tracing::debug!("Cannot report this node's retention settings; will retry: {error}");
                self.pause().await;
            }
        }
    }

    /// Sets the cluster-wide configs without which this cluster would keep less than the `old` one.
    pub(super) async fn carry_over_retention(&self, term: Term, old: &MetadataImage) -> Result<(), Failure> {
        let (image, own, unknown) = (self.image(), self.static_retention_settings(), ConfigMap::new());
        let mut nodes = self.cluster.nodes(&image);
        nodes.extend(image.brokers().map(|broker| broker.id));
        let settings_of = |node| {
            if node == self.cluster.node_id() { Some(&own) } else { image.retention_settings_of(node) }
        };
        let mut brokers: Vec<_> =
            nodes.into_iter().map(|node| settings_of(node).unwrap_or(&unknown)).collect();
        if image.brokers().count() < image.registrations().count() {
            // A cluster with dedicated controllers lists no brokers, so more may follow.
            brokers.push(&unknown);
        }
        let carried = retention::to_carry_over(old, &brokers);
        if carried.is_empty() {
            return Ok(());
        }
        let list: Vec<_> = carried.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let set = |(name, value): (String, _)| {
            SetConfig::new(&ConfigResource::BrokerDefault, name, Some(value)).into()
        };
        self.cluster.propose_in(term, carried.into_iter().map(set).collect()).await?;
        tracing::warn!(
            "The nodes' settings could delete data that the old cluster kept, so these cluster-wide configs override \
             them: {}. 'chronik config get' shows them, and 'chronik config unset' removes them",
            list.join(", ")
        );
        Ok(())
    }

    /// Repeats a warning until the operator has chosen a retention, because the disks fill meanwhile.
    pub(super) async fn remind_of_assumed_retention(&self) {
        loop {
            self.wait_until(retention::is_assumed).await;
            tracing::warn!(
                "This cluster was restored without the old nodes' retention settings, and keeps data without a limit. \
                 Check the nodes' settings, and remove {OFFSETS_RETENTION} and the other limits that 'chronik config \
                 get' shows with 'chronik config unset'"
            );
            let next = self.remote.now().monotonic.plus_ms(REMINDER_MS);
            self.wait_until_or(next, |image| !retention::is_assumed(image)).await;
        }
    }
}
