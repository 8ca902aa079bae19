//! Streams groups (KIP-1071), in which the coordinator assigns the tasks of a Kafka Streams application.

pub(crate) mod config;
