//! Broker records: registration, fencing and controlled shutdown.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_types::{BrokerEpoch, NodeId};
use prost::Message;
use rpds::RedBlackTreeMapSync;

use super::broker_directories::{BrokerDirectories, DirectoriesMessage};
use super::{Impairment, Record, Roles, Section, join, split};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::snapshot::SnapshotError;

/// One listener of a broker.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Endpoint {
    /// The listener's name, such as `PLAINTEXT`.
    #[prost(string, tag = "1")]
    pub listener: String,
    /// The advertised host name or address.
    #[prost(string, tag = "2")]
    pub host: String,
    /// The advertised port, 1 to 65535.
    #[prost(uint32, tag = "3")]
    pub port: u32,
    /// Kafka's security protocol id; 0 is `PLAINTEXT`.
    #[prost(int32, tag = "4")]
    pub security_protocol: i32,
}

/// Registers a broker as fenced, with the entry's index as its new epoch. Repeating the current registration changes
/// nothing and returns the same epoch (KIP-631).
#[derive(Clone, PartialEq, Message)]
pub struct RegisterBroker {
    /// The broker's node id.
    #[prost(int32, tag = "1")]
    pub broker_id: i32,
    /// The upper half of the incarnation, a random number chosen when the broker's process started.
    #[prost(fixed64, tag = "2")]
    pub incarnation_high: u64,
    /// The lower half.
    #[prost(fixed64, tag = "3")]
    pub incarnation_low: u64,
    /// The broker's listeners.
    #[prost(message, repeated, tag = "4")]
    pub endpoints: Vec<Endpoint>,
    /// The broker's rack (KIP-36).
    #[prost(string, optional, tag = "5")]
    pub rack: Option<String>,
    /// The broker epoch under which the log directories were last written, if no data can have been lost since.
    /// Otherwise −1, or absent if the broker did not check. If it differs from the current registration's epoch, the
    /// broker may lack records that it acknowledged, and leaves every ISR and ELR of which it is not the last member
    /// (KIP-966).
    #[prost(int64, optional, tag = "6")]
    pub previous_broker_epoch: Option<i64>,
    /// The incarnations that have used these log directories since, and exited without seeing their registration. If
    /// one of them was registered anyway, its writes are intact too.
    #[prost(message, repeated, tag = "7")]
    pub previous_incarnations: Vec<Incarnation>,
    /// Whether the log directories contain no logs at all, as after a disk replacement.
    #[prost(bool, tag = "8")]
    pub has_nothing: bool,
    /// The last broker epoch recorded in the log directories, even if data was lost since; absent if there is none.
    #[prost(int64, optional, tag = "9")]
    pub disk_epoch: Option<i64>,
    /// The incarnations that have run on this disk since that epoch, even if data was lost. Empty before format 14.
    #[prost(message, repeated, tag = "12")]
    pub disk_incarnations: Vec<Incarnation>,
    /// Whether the last process exited without a graceful shutdown, so that its logs may have lost records unnoticed.
    /// Every build ignores it before format 17, so a broker need not know the format.
    #[prost(bool, tag = "13")]
    pub is_after_unclean_exit: bool,
}

/// Identifies one run of a broker's process.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Incarnation {
    /// The upper half of the random id.
    #[prost(fixed64, tag = "1")]
    pub high: u64,
    /// The lower half.
    #[prost(fixed64, tag = "2")]
    pub low: u64,
}

impl From<u128> for Incarnation {
    fn from(incarnation: u128) -> Self {
        let (high, low) = split(incarnation);
        Self { high, low }
    }
}

impl RegisterBroker {
    /// Creates a registration for this incarnation, without a rack.
    pub fn new(broker_id: NodeId, incarnation: u128, endpoints: Vec<Endpoint>) -> Self {
        let (incarnation_high, incarnation_low) = split(incarnation);
        Self {
            broker_id: broker_id.get(),
            incarnation_high,
            incarnation_low,
            endpoints,
            rack: None,
            previous_broker_epoch: None,
            previous_incarnations: Vec::new(),
            has_nothing: false,
            disk_epoch: None,
            disk_incarnations: Vec::new(),
            is_after_unclean_exit: false,
        }
    }

    /// The incarnation as one number.
    pub fn incarnation(&self) -> u128 {
        join(self.incarnation_high, self.incarnation_low)
    }
}

impl Record for RegisterBroker {
    fn format_version(&self, first: u32) -> u32 {
        if self.disk_incarnations.is_empty() { first } else { super::RECOVERY_FORMAT }
    }

    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let id = NodeId(self.broker_id);
        let invalid =
            |reason: &str| CommandError::InvalidRegistration { node: id, reason: reason.to_owned() };
        if self.broker_id < 0 {
            return Err(invalid("the node id is negative"));
        }
        if self.endpoints.is_empty() {
            return Err(invalid("it has no endpoints"));
        }
        for endpoint in &self.endpoints {
            if endpoint.host.is_empty() {
                return Err(invalid("an endpoint has no host"));
            }
            if !(1..=65535).contains(&endpoint.port) {
                return Err(invalid("an endpoint's port is outside 1 to 65535"));
            }
        }
        if !draft.next.sections.members.may_register(id) {
            return Err(CommandError::NotMember { node: id });
        }
        let incarnation = self.incarnation();
        if let Some(known) = draft.next.registration(id)
            && known.incarnation == incarnation
            && known.endpoints == self.endpoints
            && known.rack == self.rack
        {
            return Ok(CommandOutput::BrokerRegistered { epoch: known.epoch });
        }
        let of_disk = self.disk_epoch.or(self.previous_broker_epoch).filter(|epoch| 0 <= *epoch);
        // The last registered process may have exited before it persisted its epoch.
        let last = draft.next.registration(id);
        let is_same_disk = last.is_some_and(|it| self.disk_incarnations.contains(&it.incarnation.into()));
        // Whether this disk predates the broker's last registration with an empty disk.
        let is_older =
            |emptied: &BrokerEpoch| !is_same_disk && of_disk.is_some_and(|epoch| epoch < emptied.get());
        if let (Some(known), Some(previous)) = (draft.next.registration(id), self.previous_broker_epoch)
            && known.epoch.get() != previous
            && !self.previous_incarnations.contains(&known.incarnation.into())
        {
            // An older disk also lacks the partitions for which its replacement was the last ISR member.
            let lacks_all = self.has_nothing || known.emptied_at.as_ref().is_some_and(is_older);
            let known_epoch = known.epoch;
            // A disk that has missed a registration may have missed records too.
            let is_current = !lacks_all && of_disk == Some(known_epoch.get());
            let synced = if is_current { std::mem::take(&mut draft.synced_topics) } else { BTreeSet::new() };
            draft.handle_lost_records(id, lacks_all.then_some(known_epoch), &synced)?;
            if let Some(epoch) = of_disk {
                draft.handle_returned_disk(id, BrokerEpoch(epoch))?;
            }
        } else if self.is_after_unclean_exit && super::GUARANTEE_FORMAT <= draft.base.format_version() {
            draft.handle_unclean_exit(id)?;
        }
        draft.remove_reports(id)?;
        let epoch = BrokerEpoch(i64::try_from(draft.next.applied_index.get()).unwrap_or(i64::MAX));
        // A broker still counts as emptied after a restart, unless it returns with an older disk.
        let emptied_at = match draft.next.registration(id) {
            // An empty disk is normal at the first registration.
            None => None,
            Some(_) if self.has_nothing => Some(epoch),
            Some(known) => known.emptied_at.filter(|emptied| !is_older(emptied)),
        };
        let broker = BrokerImage {
            id,
            epoch,
            incarnation,
            endpoints: self.endpoints.clone(),
            rack: self.rack.clone(),
            fenced: true,
            in_controlled_shutdown: false,
            emptied_at,
            directories: Arc::default(),
            impairment: draft.next.registration(id).and_then(|known| known.impairment.clone()),
        };
        draft.put_broker(broker);
        Ok(CommandOutput::BrokerRegistered { epoch })
    }
}

/// Fences a broker. Later commands in the same batch move its leaderships.
#[derive(Clone, PartialEq, Message)]
pub struct FenceBroker {
    /// The broker's node id.
    #[prost(int32, tag = "1")]
    pub broker_id: i32,
    /// The expected broker epoch; absent for any.
    #[prost(int64, optional, tag = "2")]
    pub broker_epoch: Option<i64>,
}

impl FenceBroker {
    /// Creates a command that fences the broker, optionally only in the given epoch.
    pub fn new(broker_id: NodeId, broker_epoch: Option<BrokerEpoch>) -> Self {
        Self { broker_id: broker_id.get(), broker_epoch: broker_epoch.map(BrokerEpoch::get) }
    }
}

impl Record for FenceBroker {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        draft.set_fenced(self.broker_id, self.broker_epoch, true)
    }
}

/// Unfences a broker.
#[derive(Clone, PartialEq, Message)]
pub struct UnfenceBroker {
    /// The broker's node id.
    #[prost(int32, tag = "1")]
    pub broker_id: i32,
    /// The expected broker epoch; absent for any.
    #[prost(int64, optional, tag = "2")]
    pub broker_epoch: Option<i64>,
}

impl UnfenceBroker {
    /// Creates a command that unfences the broker, optionally only in the given epoch.
    pub fn new(broker_id: NodeId, broker_epoch: Option<BrokerEpoch>) -> Self {
        Self { broker_id: broker_id.get(), broker_epoch: broker_epoch.map(BrokerEpoch::get) }
    }
}

impl Record for UnfenceBroker {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        draft.set_fenced(self.broker_id, self.broker_epoch, false)
    }
}

/// Starts a broker's controlled shutdown (KIP-841). Until it registers again, it cannot join an ISR, be elected or
/// receive new replicas. Later commands in the same batch move its leaderships. Until it is fenced, it keeps leading
/// the partitions that have no other candidate.
#[derive(Clone, PartialEq, Message)]
pub struct BeginControlledShutdown {
    /// The broker's node id.
    #[prost(int32, tag = "1")]
    pub broker_id: i32,
    /// The expected broker epoch. A later registration belongs to a different process.
    #[prost(int64, tag = "2")]
    pub broker_epoch: i64,
}

impl BeginControlledShutdown {
    /// Creates a command that starts the controlled shutdown of this registration.
    pub fn new(broker_id: NodeId, broker_epoch: BrokerEpoch) -> Self {
        Self { broker_id: broker_id.get(), broker_epoch: broker_epoch.get() }
    }
}

impl Record for BeginControlledShutdown {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let broker = draft.broker(NodeId(self.broker_id), Some(self.broker_epoch))?;
        if !broker.in_controlled_shutdown {
            let changed = BrokerImage { in_controlled_shutdown: true, ..BrokerImage::clone(broker) };
            draft.put_broker(changed);
        }
        Ok(CommandOutput::Done)
    }
}

impl Draft<'_> {
    fn set_fenced(
        &mut self,
        broker_id: i32,
        broker_epoch: Option<i64>,
        fenced: bool,
    ) -> Result<CommandOutput, CommandError> {
        let broker = self.broker(NodeId(broker_id), broker_epoch)?;
        if broker.fenced != fenced {
            let changed = BrokerImage { fenced, ..BrokerImage::clone(broker) };
            self.put_broker(changed);
        }
        Ok(CommandOutput::Done)
    }

    pub(super) fn put_broker(&mut self, broker: BrokerImage) {
        self.touched.brokers.insert(broker.id);
        self.next.sections.brokers.put(broker);
    }

    /// Removes a broker's registration, if any.
    pub(super) fn remove_broker(&mut self, node: NodeId) {
        self.next.sections.brokers.by_id.remove_mut(&node);
        self.touched.brokers.insert(node);
    }

    /// Returns a registered broker, checking its epoch if one is given.
    pub(super) fn broker(&self, node: NodeId, epoch: Option<i64>) -> Result<&Arc<BrokerImage>, CommandError> {
        let broker = self.next.registration(node).ok_or(CommandError::UnknownBroker { node })?;
        match epoch {
            Some(proposed) if proposed != broker.epoch.get() => {
                Err(CommandError::StaleBrokerEpoch { node, proposed, current: broker.epoch.get() })
            }
            Some(_) | None => Ok(broker),
        }
    }
}

/// One registered broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerImage {
    /// Its node id.
    pub id: NodeId,
    /// The broker epoch: the log index of its registration.
    pub epoch: BrokerEpoch,
    /// A random number chosen when its process started.
    pub incarnation: u128,
    /// Its listeners.
    pub endpoints: Vec<Endpoint>,
    /// Its rack.
    pub rack: Option<String>,
    /// Whether it is fenced.
    pub fenced: bool,
    /// Whether it is in controlled shutdown (KIP-841).
    pub in_controlled_shutdown: bool,
    /// The epoch of its last registration with an empty or missing disk, not counting its first registration.
    pub emptied_at: Option<BrokerEpoch>,
    /// What it has reported about its log directories in this epoch.
    pub directories: Arc<BrokerDirectories>,
    /// What the controller has found wrong with it, in this epoch or an earlier one.
    pub impairment: Option<Impairment>,
}

impl BrokerImage {
    /// Whether it may join ISRs, be elected and receive replicas: it is unfenced and not in controlled shutdown.
    pub fn is_active(&self) -> bool {
        !self.fenced && !self.in_controlled_shutdown
    }
}

/// The registered brokers.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Brokers {
    by_id: RedBlackTreeMapSync<NodeId, Arc<BrokerImage>>,
}

impl Brokers {
    fn put(&mut self, broker: BrokerImage) {
        self.by_id.insert_mut(broker.id, Arc::new(broker));
    }
}

impl MetadataImage {
    /// The registration of this node, whatever its roles.
    pub fn registration(&self, node_id: NodeId) -> Option<&Arc<BrokerImage>> {
        self.sections.brokers.by_id.get(&node_id)
    }

    /// The registrations of all nodes, including controller-only nodes, sorted by id.
    pub fn registrations(&self) -> impl Iterator<Item = &Arc<BrokerImage>> {
        self.sections.brokers.by_id.values()
    }

    /// The broker of this id. A controller-only node is not a broker.
    pub fn broker(&self, node_id: NodeId) -> Option<&Arc<BrokerImage>> {
        self.registration(node_id).filter(|broker| broker.roles() != Roles::Controller)
    }

    /// All brokers, sorted by id.
    pub fn brokers(&self) -> impl Iterator<Item = &Arc<BrokerImage>> {
        self.registrations().filter(|broker| broker.roles() != Roles::Controller)
    }

    /// The unfenced brokers, sorted by id.
    pub fn live_brokers(&self) -> impl Iterator<Item = &Arc<BrokerImage>> {
        self.brokers().filter(|broker| !broker.fenced)
    }

    /// The brokers that are unfenced and not in controlled shutdown, sorted by id.
    pub fn active_brokers(&self) -> impl Iterator<Item = &Arc<BrokerImage>> {
        self.brokers().filter(|broker| broker.is_active())
    }
}

#[derive(Clone, PartialEq, Message)]
struct BrokerMessage {
    #[prost(int32, tag = "1")]
    id: i32,
    #[prost(int64, tag = "2")]
    epoch: i64,
    #[prost(fixed64, tag = "3")]
    incarnation_high: u64,
    #[prost(fixed64, tag = "4")]
    incarnation_low: u64,
    #[prost(message, repeated, tag = "5")]
    endpoints: Vec<Endpoint>,
    #[prost(string, optional, tag = "6")]
    rack: Option<String>,
    #[prost(bool, tag = "7")]
    fenced: bool,
    #[prost(bool, tag = "8")]
    in_controlled_shutdown: bool,
    #[prost(int64, optional, tag = "9")]
    emptied_at: Option<i64>,
    #[prost(message, optional, tag = "10")]
    directories: Option<DirectoriesMessage>,
    #[prost(message, optional, tag = "11")]
    impairment: Option<Impairment>,
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct BrokersMessage {
    #[prost(message, repeated, tag = "6")]
    brokers: Vec<BrokerMessage>,
}

impl Section for Brokers {
    type Message = BrokersMessage;

    fn to_message(&self) -> BrokersMessage {
        BrokersMessage { brokers: self.by_id.values().map(|broker| broker_message(broker)).collect() }
    }

    fn from_message(message: BrokersMessage) -> Result<Self, SnapshotError> {
        let mut brokers = Self::default();
        for broker in message.brokers {
            brokers.put(broker_from(broker));
        }
        Ok(brokers)
    }
}

fn broker_message(broker: &BrokerImage) -> BrokerMessage {
    let (incarnation_high, incarnation_low) = split(broker.incarnation);
    BrokerMessage {
        id: broker.id.get(),
        epoch: broker.epoch.get(),
        incarnation_high,
        incarnation_low,
        endpoints: broker.endpoints.clone(),
        rack: broker.rack.clone(),
        fenced: broker.fenced,
        in_controlled_shutdown: broker.in_controlled_shutdown,
        emptied_at: broker.emptied_at.map(BrokerEpoch::get),
        directories: broker.directories.to_message(),
        impairment: broker.impairment.clone(),
    }
}

fn broker_from(message: BrokerMessage) -> BrokerImage {
    BrokerImage {
        id: NodeId(message.id),
        epoch: BrokerEpoch(message.epoch),
        incarnation: join(message.incarnation_high, message.incarnation_low),
        endpoints: message.endpoints,
        rack: message.rack,
        fenced: message.fenced,
        in_controlled_shutdown: message.in_controlled_shutdown,
        emptied_at: message.emptied_at.map(BrokerEpoch),
        directories: BrokerDirectories::from_message(message.directories.as_ref()),
        impairment: message.impairment,
    }
}
