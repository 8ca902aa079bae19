//! Derives the settings of logs from the metadata.

use std::sync::Arc;

use chronik_log::{LogConfig, LogFormat};
use chronik_metadata::{
    CHECKED_IDS_FORMAT, CONFIRMATION_FORMAT, ConfigResource, GUARANTEE_FORMAT, KEPT_END_FORMAT, MetadataImage,
};

use super::{BrokerValues, RemoteSettings, TimeAndSize, TopicOverrides, topic_settings};

/// Returns what the log directories may store in the cluster's data format.
pub(crate) fn log_format(image: &MetadataImage) -> LogFormat {
    match image.format_version() {
        CHECKED_IDS_FORMAT.. => LogFormat::CheckedIds,
        CONFIRMATION_FORMAT.. => LogFormat::Confirmation,
        KEPT_END_FORMAT.. => LogFormat::KeptEnd,
        GUARANTEE_FORMAT.. => LogFormat::Guarantee,
        _ => LogFormat::Initial,
    }
}

/// Returns the log config for a topic's overrides and the broker's defaults.
pub fn log_config(overrides: &TopicOverrides, broker: &BrokerValues) -> Arc<LogConfig> {
    let mut config = LogConfig::from(&topic_settings(overrides, broker));
    let remote = RemoteSettings::resolve(overrides, broker);
    if remote.is_tiered {
        // The log only evicts. The leader applies the total retention, by raising the start offset in the metadata.
        let local = if remote.is_copy_disabled { TimeAndSize::default() } else { remote.local_retention };
        (config.is_tiered, config.retention_ms, config.retention_bytes) = (true, local.ms, local.bytes);
        config.skips_tiered_records = broker.get("follower.fetch.last.tiered.offset.enable") == Some("true");
    }
    Arc::new(config)
}

/// Returns the log config of `topic` in `image`. Recovery calls this before the broker exists.
pub fn topic_log_config(image: &MetadataImage, values: &BrokerValues, topic: &str) -> Arc<LogConfig> {
    let overrides = image.configs(&ConfigResource::Topic(topic.into()));
    let config = log_config(overrides.map_or(&TopicOverrides::new(), |set| set), values);
    if let Some(topic) = image.topic(topic) {
        let has_gaps = image.mirror(topic).is_some_and(|mirror| mirror.has_gaps);
        return if has_gaps { Arc::new(LogConfig { has_gaps, ..LogConfig::clone(&config) }) } else { config };
    }
    Arc::new(LogConfig { is_topic_unknown: true, ..LogConfig::clone(&config) })
}

#[cfg(test)]
mod tests {
    use chronik_protocol::records::Compression;

    use super::*;

    #[test]
    fn default_log_config_matches_kafkas_defaults() {
        assert_eq!(*log_config(&TopicOverrides::new(), &BrokerValues::new()), LogConfig::default());
    }

    #[test]
    fn compression_level_follows_the_codec() {
        let config = |settings: &[(&str, &str)]| {
            let set = settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            let config = log_config(&set.collect(), &BrokerValues::default());
            (config.compression_type, config.compression_level)
        };
        let levels = [
            ("compression.gzip.level", "4"),
            ("compression.lz4.level", "5"),
            ("compression.zstd.level", "6"),
        ];
        for (name, codec, level) in [
            ("producer", None, None),
            ("uncompressed", Some(Compression::None), None),
            ("gzip", Some(Compression::Gzip), Some(4)),
            ("snappy", Some(Compression::Snappy), None),
            ("lz4", Some(Compression::Lz4), Some(5)),
            ("zstd", Some(Compression::Zstd), Some(6)),
        ] {
            let settings = [&levels[..], &[("compression.type", name)]].concat();
            assert_eq!(config(&settings), (codec, level), "{name}");
        }
        assert_eq!(config(&[("compression.type", "gzip")]), (Some(Compression::Gzip), Some(-1)));
    }

    #[test]
    fn max_compaction_lag_rolls_segments_of_compacted_topics_only() {
        let mut overrides = TopicOverrides::from([("max.compaction.lag.ms".to_owned(), "700".to_owned())]);
        let segment_ms =
            |overrides: &TopicOverrides| log_config(overrides, &BrokerValues::default()).segment_ms;
        assert_eq!(segment_ms(&overrides), LogConfig::default().segment_ms);
        overrides.insert("cleanup.policy".to_owned(), "compact".to_owned());
        assert_eq!(segment_ms(&overrides), 700);
        overrides.insert("segment.ms".to_owned(), "600".to_owned());
        assert_eq!(segment_ms(&overrides), 600);
    }

    #[test]
    fn minus_one_is_no_limit() {
        let overrides = TopicOverrides::from([("retention.ms".to_owned(), "-1".to_owned())]);
        assert_eq!(log_config(&overrides, &BrokerValues::new()).retention_ms, None);
    }
}
