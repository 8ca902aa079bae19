//! Gets the disk usage and partition sizes of brokers.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_controller::balance::{Disk, DiskReport};
use chronik_metadata::MetadataImage;
use chronik_protocol::frame::{decode_response, encode_request};
use chronik_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use chronik_types::{NodeId, PartitionIndex};

use super::ReplicaFetchers;
use crate::peer::{CLIENT_ID, PeerChannel, PeerError, endpoint_of};

/// The first `DescribeLogDirs` version that returns the disk size (KIP-827).
const VERSION: i16 = 4;

/// Called once with the broker's report, or `None` if the request failed.
pub(crate) type DiskReportCallback = Box<dyn FnOnce(Option<DiskReport>) + Send>;

impl ReplicaFetchers {
    /// Requests a disk report from a broker, which may be this one. Keep at most one request per broker in flight.
    /// The report lists replicas only if `with_sizes` is set.
    pub(crate) fn request_disk_report(&self, broker: NodeId, with_sizes: bool, done: DiskReportCallback) {
        let image = self.cluster.metadata.image();
        if broker == self.cluster.node_id() {
            done(self.own_disk(&image, with_sizes));
            return;
        }
        // `None` means all topics.
        let request = DescribeLogDirsRequest { topics: (!with_sizes).then(Vec::new) };
        let address = endpoint_of(&image, broker);
        let (Some(address), Ok(frame)) = (address, encode_request(0, Some(CLIENT_ID), &request, VERSION))
        else {
            done(None);
            return;
        };
        let on_response = move |result: Result<Bytes, PeerError>| {
            let decoded = result.map_err(|error| error.to_string()).and_then(|frame| {
                let response = decode_response::<DescribeLogDirsResponse>(&frame, VERSION);
                response.map(|(_, response)| response).map_err(|error| error.to_string())
            });
            done(decoded.map_or_else(
                |error| {
                    tracing::debug!("cannot get the disk usage of broker {broker}: {error}");
                    None
                },
                |response| report(&image, &response),
            ));
        };
        self.peers.call(broker, PeerChannel::Disks, address, frame, Box::new(on_response));
    }

    fn own_disk(&self, image: &MetadataImage, with_sizes: bool) -> Option<DiskReport> {
        let spaces = self.partitions.logs.dirs().spaces();
        let disk =
            sum(spaces.map(|(_, it)| Disk { free_bytes: it.usable_bytes, size_bytes: it.total_bytes }))?;
        let logs = if with_sizes { self.partitions.logs.logs() } else { Vec::new() };
        let sizes = logs.iter().filter_map(|log| {
            let name = log.topic_partition();
            Some(((image.topic(&name.topic)?.id, name.partition), log.size_bytes()))
        });
        Some(DiskReport { disk, replica_bytes: sizes.collect() })
    }
}

fn sum(disks: impl Iterator<Item = Disk>) -> Option<Disk> {
    disks.reduce(|sum, disk| Disk {
        free_bytes: sum.free_bytes.saturating_add(disk.free_bytes),
        size_bytes: sum.size_bytes.saturating_add(disk.size_bytes),
    })
}

/// Builds the report for all online directories together. Returns `None` if their size is unknown.
fn report(image: &MetadataImage, response: &DescribeLogDirsResponse) -> Option<DiskReport> {
    let online = || response.results.iter().filter(|dir| dir.error_code == 0);
    let disk = sum(online().filter_map(|dir| {
        Some(Disk {
            free_bytes: dir.usable_bytes.try_into().ok()?,
            size_bytes: dir.total_bytes.try_into().ok()?,
        })
    }))?;
    let mut held = BTreeMap::new();
    for reported in online().flat_map(|dir| &dir.topics) {
        let Some(topic) = image.topic(&reported.name) else { continue };
        for partition in reported.partitions.iter().filter(|partition| !partition.is_future_key) {
            let bytes = u64::try_from(partition.partition_size).unwrap_or(0);
            held.insert((topic.id, PartitionIndex(partition.partition_index)), bytes);
        }
    }
    Some(DiskReport { disk, replica_bytes: held })
}
