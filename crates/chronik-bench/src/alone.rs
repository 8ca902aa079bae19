//! A single broker of either system, open or secured, and its run-up.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use chronik_client::Security;
use tempfile::TempDir;

use crate::cases::{PARTITIONS, TOPIC};
use crate::client::{Connection, Layout};
use crate::load::{self, Target, Volume};
use crate::process::Running;
use crate::secured::{self, Certificate};
use crate::systems::{Node, System};

const WARM_UP_TOPIC: &str = "bench-warm-up";
/// Connections that produce or consume at once.
const CONNECTIONS: i32 = 2;

/// 10,000 requests with a batch of 1 KiB each: what a request costs counts more than its bytes.
const WARM_UP_TURN: Volume = Volume::new(100, 1 << 10, 10 << 20);

/// One broker that answers.
pub(crate) struct Alone {
    pub(crate) running: Running,
    pub(crate) start_ms: f64,
    /// How the load logs in.
    user: Option<Security>,
    admin: Option<Security>,
    pub(crate) node: Vec<Node>,
    /// What it wrote goes when this is dropped, after the broker.
    pub(crate) _directory: TempDir,
}

/// What a broker asks of its clients.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Open,
    /// TLS, a log-in by SCRAM, and an authorizer with one ACL.
    Secured,
}

impl Alone {
    pub(crate) fn start(system: &System, access: Access) -> Result<Self> {
        let directory = TempDir::with_prefix("chronik-bench-")?;
        let mut node = Node::several(1, directory.path())?;
        if access == Access::Secured {
            node.first_mut().context("one node")?.certificate = Some(Certificate::make(directory.path())?);
        }
        let only = node.first().context("one node")?;
        let client = |user| only.certificate.as_ref().map(|certificate| certificate.client(user)).transpose();
        let (admin, user) = (client(secured::ADMIN)?, client(secured::USER)?);
        system.prepare(only, &node)?;
        let mut running = system.spawn(only, &node)?;
        let start_ms = running.answers(admin.as_ref())?;
        if access == Access::Secured {
            secured::admit_user(&mut Connection::open_with(running.port, admin.as_ref())?, TOPIC)?;
            running.answers(user.as_ref())?;
        }
        Ok(Self { running, start_ms, user, admin, node, _directory: directory })
    }

    /// A connection of the super user.
    pub(crate) fn admin(&self) -> Result<Connection> {
        Connection::open_with(self.running.port, self.admin.as_ref())
    }

    /// Makes a topic, and gives the connections of its load.
    pub(crate) fn create_topic(&self, topic: &str, volume: &Volume) -> Result<Vec<Target>> {
        let (port, user) = (self.running.port, self.user.as_ref());
        Connection::open_with(port, user)?.create_topic(topic, &Layout::alone(PARTITIONS))?;
        let targets = Target::shared(port, user, PARTITIONS, CONNECTIONS);
        load::warm_up(&targets, topic, volume)?;
        Ok(targets)
    }

    /// A JVM needs a run-up before it shows what it can do: a fifth of the volume is produced, and for the rest of the time
    /// small batches, which take little room, and reads take turns.
    pub(crate) fn warm_up(&self, volume: Volume, duration: Duration) -> Result<()> {
        let began = Instant::now();
        let targets = self.create_topic(WARM_UP_TOPIC, &volume)?;
        load::produce(&targets, WARM_UP_TOPIC, Volume { total_bytes: volume.total_bytes / 5, ..volume })?;
        while began.elapsed() < duration {
            load::produce(&targets, WARM_UP_TOPIC, WARM_UP_TURN)?;
            load::consume(&targets, WARM_UP_TOPIC)?;
        }
        load::write_back()
    }
}
