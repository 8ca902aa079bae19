//! Brokers: registration, fencing, and their way out.

use std::sync::Arc;

use chronik_types::{BrokerEpoch, NodeId};
use prost::Message;
use rpds::RedBlackTreeMapSync;

use super::{Record, Section, join, split};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::snapshot::SnapshotError;

/// Where a broker listens.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Endpoint {
    /// The listener's name, such as `PLAINTEXT`.
    #[prost(string, tag = "1")]
    pub listener: String,
    /// The host name or address that clients are told.
    #[prost(string, tag = "2")]
    pub host: String,
    /// The port that clients are told, 1 to 65535.
    #[prost(uint32, tag = "3")]
    pub port: u32,
    /// Kafka's number of the security protocol; 0 is `PLAINTEXT`.
    #[prost(int32, tag = "4")]
    pub security_protocol: i32,
}

/// Adds a broker, fenced, under a new epoch: the index of the entry. A registration of the incarnation that is
/// registered already changes nothing and gives the same epoch (KIP-631).
#[derive(Clone, PartialEq, Message)]
pub struct RegisterBroker {
    /// The broker's node id.
    #[prost(int32, tag = "1")]
    pub broker_id: i32,
    /// Drawn at random when the broker's process started; the upper half.
    #[prost(fixed64, tag = "2")]
    pub incarnation_high: u64,
    /// The lower half.
    #[prost(fixed64, tag = "3")]
    pub incarnation_low: u64,
    /// Where the broker listens.
    #[prost(message, repeated, tag = "4")]
    pub endpoints: Vec<Endpoint>,
    /// The rack that the broker stands in (KIP-36).
    #[prost(string, optional, tag = "5")]
    pub rack: Option<String>,
    /// The epoch under which the broker last wrote what its log directories hold, if nothing of it can have been lost
    /// since; −1 for none, absent where nobody looked. Where it is not the epoch of the present registration, the broker
    /// may lack records that it has acknowledged, and leaves every ISR and ELR in which it is not the last (KIP-966).
    #[prost(int64, optional, tag = "6")]
    pub previous_broker_epoch: Option<i64>,
    /// The processes that have begun since with these log directories and ended without hearing of a registration of
    /// theirs. Where one was registered all the same, what it wrote is there too.
    #[prost(message, repeated, tag = "7")]
    pub previous_incarnations: Vec<Incarnation>,
    /// Whether its log directories hold no log at all, as with another disk. Whatever it has held is gone.
    #[prost(bool, tag = "8")]
    pub has_nothing: bool,
    /// The last registration that its log directories know of, whatever they have lost since; absent where they know of none.
    #[prost(int64, optional, tag = "9")]
    pub disk_epoch: Option<i64>,
}

/// A process of a broker.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Incarnation {
    /// The upper half of the number that it drew at random.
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
    /// A registration of this incarnation of a broker, without a rack.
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
        }
    }

    /// The incarnation as one number.
    pub fn incarnation(&self) -> u128 {
        join(self.incarnation_high, self.incarnation_low)
    }
}

impl Record for RegisterBroker {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let id = NodeId(self.broker_id);
        let invalid =
            |reason: &str| CommandError::InvalidRegistration { node: id, reason: reason.to_owned() };
        if self.broker_id < 0 {
            return Err(invalid("a node id is not negative"));
        }
        if self.endpoints.is_empty() {
            return Err(invalid("it listens nowhere"));
        }
        for endpoint in &self.endpoints {
            if endpoint.host.is_empty() {
                return Err(invalid("an endpoint has no host"));
            }
            if !(1..=65535).contains(&endpoint.port) {
                return Err(invalid("an endpoint's port is outside 1 to 65535"));
            }
        }
        if !draft.next.sections.members.takes(id) {
            return Err(CommandError::NotMember { node: id });
        }
        let incarnation = self.incarnation();
        if let Some(known) = draft.next.broker(id)
            && known.incarnation == incarnation
            && known.endpoints == self.endpoints
            && known.rack == self.rack
        {
            return Ok(CommandOutput::BrokerRegistered { epoch: known.epoch });
        }
        let of_disk = self.disk_epoch.or(self.previous_broker_epoch).filter(|epoch| 0 <= *epoch);
        // A disk that was there before another one came without anything.
        let is_older = |emptied: &BrokerEpoch| of_disk.is_some_and(|epoch| epoch < emptied.get());
        if let (Some(known), Some(previous)) = (draft.next.broker(id), self.previous_broker_epoch)
            && known.epoch.get() != previous
            && !self.previous_incarnations.contains(&known.incarnation.into())
        {
            // What the other disk alone had in sync is not on this one either.
            let lacks_all = self.has_nothing || known.emptied_at.as_ref().is_some_and(is_older);
            let known_epoch = known.epoch;
            draft.lose_records_of(id, Some(known_epoch).filter(|_| lacks_all))?;
            if let Some(epoch) = of_disk {
                draft.regain_records_of(id, BrokerEpoch(epoch))?;
            }
        }
        let epoch = BrokerEpoch(i64::try_from(draft.next.applied_index.get()).unwrap_or(i64::MAX));
        // A process that comes after one with an empty disk has no more than that one had, unless it has an older disk.
        let emptied_at = match draft.next.broker(id) {
            // Nobody has anything at first.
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
        };
        draft.next.sections.brokers.put(broker);
        draft.touched.brokers.insert(id);
        Ok(CommandOutput::BrokerRegistered { epoch })
    }
}

/// Takes a broker out of service. Leaders that it had are moved by further commands of the same batch.
#[derive(Clone, PartialEq, Message)]
pub struct FenceBroker {
    /// The broker's node id.
    #[prost(int32, tag = "1")]
    pub broker_id: i32,
    /// Only under this epoch; absent for whichever it has.
    #[prost(int64, optional, tag = "2")]
    pub broker_epoch: Option<i64>,
}

impl FenceBroker {
    /// Fences the broker under this epoch only, or under any.
    pub fn new(broker_id: NodeId, broker_epoch: Option<BrokerEpoch>) -> Self {
        Self { broker_id: broker_id.get(), broker_epoch: broker_epoch.map(BrokerEpoch::get) }
    }
}

impl Record for FenceBroker {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        draft.set_fenced(self.broker_id, self.broker_epoch, true)
    }
}

/// Puts a broker into service.
#[derive(Clone, PartialEq, Message)]
pub struct UnfenceBroker {
    /// The broker's node id.
    #[prost(int32, tag = "1")]
    pub broker_id: i32,
    /// Only under this epoch; absent for whichever it has.
    #[prost(int64, optional, tag = "2")]
    pub broker_epoch: Option<i64>,
}

impl UnfenceBroker {
    /// Unfences the broker under this epoch only, or under any.
    pub fn new(broker_id: NodeId, broker_epoch: Option<BrokerEpoch>) -> Self {
        Self { broker_id: broker_id.get(), broker_epoch: broker_epoch.map(BrokerEpoch::get) }
    }
}

impl Record for UnfenceBroker {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        draft.set_fenced(self.broker_id, self.broker_epoch, false)
    }
}

/// Says that a broker is about to stop (KIP-841). Until it registers anew it neither enters an ISR nor is elected, and
/// gets no new replicas; what it leads is moved by further commands of the same batch. It stays in service for what
/// nobody else can lead, until it is fenced.
#[derive(Clone, PartialEq, Message)]
pub struct BeginControlledShutdown {
    /// The broker's node id.
    #[prost(int32, tag = "1")]
    pub broker_id: i32,
    /// Only under this epoch: whoever registers anew meanwhile is another process.
    #[prost(int64, tag = "2")]
    pub broker_epoch: i64,
}

impl BeginControlledShutdown {
    /// This registration of the broker is about to stop.
    pub fn new(broker_id: NodeId, broker_epoch: BrokerEpoch) -> Self {
        Self { broker_id: broker_id.get(), broker_epoch: broker_epoch.get() }
    }
}

impl Record for BeginControlledShutdown {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let broker = draft.broker(NodeId(self.broker_id), Some(self.broker_epoch))?;
        if !broker.in_controlled_shutdown {
            let changed = BrokerImage { in_controlled_shutdown: true, ..BrokerImage::clone(broker) };
            draft.touched.brokers.insert(changed.id);
            draft.next.sections.brokers.put(changed);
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
            self.touched.brokers.insert(changed.id);
            self.next.sections.brokers.put(changed);
        }
        Ok(CommandOutput::Done)
    }

    /// Ends a broker's registration, where it has one.
    pub(super) fn remove_broker(&mut self, node: NodeId) {
        self.next.sections.brokers.by_id.remove_mut(&node);
        self.touched.brokers.insert(node);
    }

    /// A registered broker, if its epoch is the one meant.
    pub(super) fn broker(&self, node: NodeId, epoch: Option<i64>) -> Result<&Arc<BrokerImage>, CommandError> {
        let broker = self.next.broker(node).ok_or(CommandError::UnknownBroker { node })?;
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
    /// Its registration's epoch: the log index of the entry that registered it.
    pub epoch: BrokerEpoch,
    /// Drawn at random when its process started.
    pub incarnation: u128,
    /// Where it listens.
    pub endpoints: Vec<Endpoint>,
    /// The rack that it stands in.
    pub rack: Option<String>,
    /// Whether it is out of service.
    pub fenced: bool,
    /// Whether it is about to stop (KIP-841).
    pub in_controlled_shutdown: bool,
    /// The last registration with which it held no log at all, as with another disk; the first ever does not count.
    pub emptied_at: Option<BrokerEpoch>,
}

impl BrokerImage {
    /// Whether it may enter ISRs, be elected and get replicas: it is in service and stays there, as far as is known.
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
    /// The broker of this id.
    pub fn broker(&self, node_id: NodeId) -> Option<&Arc<BrokerImage>> {
        self.sections.brokers.by_id.get(&node_id)
    }

    /// All brokers, ascending.
    pub fn brokers(&self) -> impl Iterator<Item = &Arc<BrokerImage>> {
        self.sections.brokers.by_id.values()
    }

    /// The brokers in service, ascending.
    pub fn live_brokers(&self) -> impl Iterator<Item = &Arc<BrokerImage>> {
        self.sections.brokers.by_id.values().filter(|broker| !broker.fenced)
    }

    /// The brokers that may enter ISRs and be elected, ascending: those in service that are not about to stop.
    pub fn active_brokers(&self) -> impl Iterator<Item = &Arc<BrokerImage>> {
        self.sections.brokers.by_id.values().filter(|broker| broker.is_active())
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
}

/// These fields of a snapshot.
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
    }
}
