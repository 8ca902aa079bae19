//! Configures and starts Chronik and Kafka nodes, on empty or existing directories.

use std::fs;
use std::net::TcpListener;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail};

use crate::process::BrokerProcess;
use crate::secured::{ADMIN, Certificate, PASSWORD};

/// The cluster id used to format Kafka's directories.
const CLUSTER_ID: &str = "MkU3OEVBNTcwNTJENDM2Qk";

/// The listening ports. They are below the ephemeral range, so that a node's outgoing connection cannot take the port
/// of a node that has not started yet.
const PORTS: Range<u16> = 15_000..20_000;

/// Chronik or Kafka.
pub(crate) struct System {
    pub(crate) name: &'static str,
    kind: Kind,
    core: Option<usize>,
}

enum Kind {
    Chronik { binary: PathBuf },
    Kafka { libs: PathBuf, heap: String },
}

/// One node of a cluster, or the only one.
pub(crate) struct Node {
    pub(crate) id: i32,
    pub(crate) port: u16,
    /// The port for metadata traffic: Chronik's Raft port, or Kafka's controller listener.
    metadata_port: u16,
    directory: PathBuf,
    /// If set, clients need TLS, SCRAM authentication and ACLs.
    pub(crate) certificate: Option<Certificate>,
}

impl Node {
    /// Creates `count` nodes with ids starting at 1, each with its own subdirectory of `directory`.
    pub(crate) fn create_all(count: i32, directory: &Path) -> Result<Vec<Self>> {
        let mut ports = PORTS.filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok());
        let mut free_port = || ports.next().with_context(|| format!("no port of {PORTS:?} is free"));
        let nodes = (1..=count).map(|id| {
            let directory = directory.join(id.to_string());
            fs::create_dir_all(&directory)?;
            Ok(Self { id, port: free_port()?, metadata_port: free_port()?, directory, certificate: None })
        });
        nodes.collect()
    }
}

impl System {
    pub(crate) fn chronik(name: &'static str, binary: &Path, core: Option<usize>) -> Self {
        Self { name, kind: Kind::Chronik { binary: binary.to_owned() }, core }
    }

    pub(crate) fn kafka(libs: &Path, heap: &str, core: Option<usize>) -> Self {
        Self { name: "kafka", kind: Kind::Kafka { libs: libs.to_owned(), heap: heap.to_owned() }, core }
    }

    /// Formats a Kafka node's empty directory. Chronik needs no preparation.
    pub(crate) fn prepare(&self, node: &Node, cluster: &[Node]) -> Result<()> {
        let Kind::Kafka { libs, .. } = &self.kind else { return Ok(()) };
        let admin = format!("--add-scram=SCRAM-SHA-256=[name={ADMIN},password={PASSWORD}]");
        let formatted = Command::new("java")
            .arg("-cp")
            .arg(libs.join("*"))
            .args(["kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c"])
            .arg(write_properties(node, cluster)?)
            .args(node.certificate.is_some().then_some(admin))
            .stdin(Stdio::null())
            .output()
            .context("cannot run Kafka's StorageTool")?;
        if !formatted.status.success() {
            bail!("Kafka's StorageTool failed: {}", String::from_utf8_lossy(&formatted.stderr));
        }
        Ok(())
    }

    /// Starts a node of `cluster` on its prepared directory.
    pub(crate) fn spawn(&self, node: &Node, cluster: &[Node]) -> Result<BrokerProcess> {
        let mut command = match self.core {
            None => Command::new(self.program()),
            Some(core) => {
                let mut pinned = Command::new("taskset");
                pinned.arg("-c").arg(core.to_string()).arg(self.program());
                pinned
            }
        };
        match &self.kind {
            Kind::Chronik { .. } => {
                command
                    .env("CHRONIK_KAFKA_PORT", node.port.to_string())
                    .env("CHRONIK_DATA_DIR", node.directory.join("data"))
                    .env("CHRONIK_LOG", "warn");
                if let Some(certificate) = &node.certificate {
                    command
                        .env("CHRONIK_ADMIN_PASSWORD", PASSWORD)
                        .env("CHRONIK_TLS_CERT", &certificate.chain)
                        .env("CHRONIK_TLS_KEY", &certificate.key);
                }
                if cluster.len() > 1 {
                    let peers = cluster
                        .iter()
                        .map(|peer| format!("{}@127.0.0.1:{}:{}", peer.id, peer.port, peer.metadata_port));
                    command
                        .env("CHRONIK_CLUSTER_ENABLED", "true")
                        .env("CHRONIK_NODE_ID", node.id.to_string())
                        .env("CHRONIK_CLUSTER_PEERS", peers.collect::<Vec<_>>().join(","));
                }
            }
            Kind::Kafka { libs, heap } => {
                command
                    .arg(format!("-Xmx{heap}"))
                    .arg(format!("-Xms{heap}"))
                    .args(["-server", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20"])
                    .arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=error")
                    .arg("-cp")
                    .arg(libs.join("*"))
                    .arg("kafka.Kafka")
                    .arg(write_properties(node, cluster)?);
            }
        }
        BrokerProcess::spawn(command, node.port, &node.directory)
    }

    fn program(&self) -> &Path {
        match &self.kind {
            Kind::Chronik { binary } => binary,
            Kind::Kafka { .. } => Path::new("java"),
        }
    }
}

/// Returns the Kafka properties for equivalent TLS, SCRAM and authorizer settings, with Chronik's preferred cipher.
fn security_properties(certificate: &Certificate) -> String {
    format!(
        "listener.security.protocol.map=SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT\ninter.broker.listener.name=SASL_SSL\n\
         ssl.keystore.type=PEM\nssl.keystore.location={store}\nssl.truststore.type=PEM\nssl.truststore.location={chain}\n\
         ssl.cipher.suites=TLS_AES_128_GCM_SHA256\n\
         sasl.enabled.mechanisms=SCRAM-SHA-256\nsasl.mechanism.inter.broker.protocol=SCRAM-SHA-256\n\
         listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule \
         required username=\"{ADMIN}\" password=\"{PASSWORD}\";\n\
         authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
         super.users=User:{ADMIN};User:ANONYMOUS\n",
        store = certificate.store.display(),
        chain = certificate.chain.display()
    )
}

/// Writes `server.properties` for a combined Kafka broker and controller.
fn write_properties(node: &Node, cluster: &[Node]) -> Result<PathBuf> {
    let voters: Vec<String> =
        cluster.iter().map(|peer| format!("{}@127.0.0.1:{}", peer.id, peer.metadata_port)).collect();
    let Node { id, port, metadata_port, directory, certificate } = node;
    let protocol = if certificate.is_some() { "SASL_SSL" } else { "PLAINTEXT" };
    let count = cluster.len();
    let text = format!(
        "process.roles=broker,controller\nnode.id={id}\ncontroller.quorum.voters={voters}\n\
         listeners={protocol}://127.0.0.1:{port},CONTROLLER://127.0.0.1:{metadata_port}\n\
         advertised.listeners={protocol}://127.0.0.1:{port}\ncontroller.listener.names=CONTROLLER\n\
         log.dirs={data}\noffsets.topic.replication.factor={count}\n\
         transaction.state.log.replication.factor={count}\ngroup.initial.rebalance.delay.ms=0\n{security}",
        security = certificate.as_ref().map(security_properties).unwrap_or_default(),
        voters = voters.join(","),
        data = directory.join("data").display()
    );
    let path = directory.join("server.properties");
    fs::write(&path, text).context("cannot write server.properties")?;
    Ok(path)
}
