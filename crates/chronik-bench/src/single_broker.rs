//! Starts and warms up a single Chronik or Kafka broker, with or without security.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use chronik_client::Security;
use tempfile::TempDir;

use crate::cases::{PARTITIONS, TOPIC};
use crate::client::{Connection, Layout};
use crate::load::{self, Target, Volume};
use crate::process::BrokerProcess;
use crate::secured::{self, Certificate};
use crate::systems::{Node, System};

const WARM_UP_TOPIC: &str = "bench-warm-up";
/// The number of concurrent producer or consumer connections.
const CONNECTIONS: i32 = 2;

/// 10,000 requests with a 1 KiB batch each, so that per-request cost dominates.
const WARM_UP_TURN: Volume = Volume::new(100, 1 << 10, 10 << 20);

/// A single broker that is ready for requests.
pub(crate) struct SingleBroker {
    pub(crate) running: BrokerProcess,
    pub(crate) start_ms: f64,
    /// The credentials of the load generator.
    user: Option<Security>,
    admin: Option<Security>,
    pub(crate) node: Vec<Node>,
    /// The data directory. It is deleted on drop, after the broker has been killed.
    pub(crate) _directory: TempDir,
}

/// The broker's security configuration.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Open,
    /// TLS, SCRAM authentication, and an authorizer with one ACL.
    Secured,
}

impl SingleBroker {
    pub(crate) fn start(system: &System, access: Access) -> Result<Self> {
        let directory = TempDir::with_prefix("chronik-bench-")?;
        let mut node = Node::create_all(1, directory.path())?;
        if access == Access::Secured {
            node.first_mut().context("no node was created")?.certificate =
                Some(Certificate::generate(directory.path())?);
        }
        let only = node.first().context("no node was created")?;
        let client = |user| only.certificate.as_ref().map(|certificate| certificate.client(user)).transpose();
        let (admin, user) = (client(secured::ADMIN)?, client(secured::USER)?);
        system.prepare(only, &node)?;
        let mut running = system.spawn(only, &node)?;
        let start_ms = running.wait_until_ready(admin.as_ref())?;
        if access == Access::Secured {
            secured::create_user(&mut Connection::open_with(running.port, admin.as_ref())?, TOPIC)?;
            running.wait_until_ready(user.as_ref())?;
        }
        Ok(Self { running, start_ms, user, admin, node, _directory: directory })
    }

    /// Opens a connection as the super user.
    pub(crate) fn admin(&self) -> Result<Connection> {
        Connection::open_with(self.running.port, self.admin.as_ref())
    }

    /// Creates a topic and returns the load targets for it.
    pub(crate) fn create_topic(&self, topic: &str, volume: &Volume) -> Result<Vec<Target>> {
        let (port, user) = (self.running.port, self.user.as_ref());
        Connection::open_with(port, user)?.create_topic(topic, &Layout::unreplicated(PARTITIONS))?;
        let targets = Target::shared(port, user, PARTITIONS, CONNECTIONS);
        load::warm_up(&targets, topic, volume)?;
        Ok(targets)
    }

    /// Warms up the broker, which a JVM needs to reach full speed. Produces a fifth of `volume`, then alternates
    /// between consuming and producing small batches, which use little disk space, until `duration` has passed.
    pub(crate) fn warm_up(&self, volume: Volume, duration: Duration) -> Result<()> {
        let started = Instant::now();
        let targets = self.create_topic(WARM_UP_TOPIC, &volume)?;
        load::produce(&targets, WARM_UP_TOPIC, Volume { total_bytes: volume.total_bytes / 5, ..volume })?;
        while started.elapsed() < duration {
            load::produce(&targets, WARM_UP_TOPIC, WARM_UP_TURN)?;
            load::consume(&targets, WARM_UP_TOPIC)?;
        }
        load::write_back()
    }
}
