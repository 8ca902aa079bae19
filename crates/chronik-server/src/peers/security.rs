//! Loads the credentials with which this node authenticates to the others, and they to it.

use std::error::Error;
use std::sync::{Arc, OnceLock};

use chronik_metadata::{MetadataLog as _, Roles};
use chronik_net::tls::{LiveTls, NodeAuthentication, NodeKeys, NodeLogin, NodeUser};
use chronik_raft::RaftHandle;
use chronik_security::{Operation, Requester, Resource, Secret};

use crate::config::{Config, LoginSettings};

/// How nodes authenticate on each kind of connection. With a secret, both are the same.
#[derive(Clone)]
pub struct NodeSecurity {
    /// On the Raft port.
    pub raft: NodeAuthentication,
    /// On the inter-broker listener.
    pub replication: NodeAuthentication,
    /// The certificates in use, which must follow their files.
    pub certificates: Vec<Arc<LiveTls>>,
    /// The source of the ACLs, once the metadata log is open.
    metadata: Arc<OnceLock<RaftHandle>>,
}

impl NodeSecurity {
    /// Reads the files that the settings name. If that fails on a node that starts alone, it becomes a plain single node.
    pub fn open(config: &mut Config) -> Result<Self, Box<dyn Error>> {
        let proof = config.node_proof()?;
        let by_secret = Self {
            raft: proof.clone(),
            replication: proof,
            certificates: Vec::new(),
            metadata: Arc::default(),
        };
        match by_secret.clone().with_logins(config) {
            Err(error) if config.starts_alone() => {
                tracing::warn!("{}", config.run_without_raft_port(&error));
                Ok(by_secret)
            }
            result => result,
        }
    }

    fn with_logins(mut self, config: &Config) -> Result<Self, Box<dyn Error>> {
        let Some(kraft) = &config.kraft else { return Ok(self) };
        if let Some(login) = config.controller_login()? {
            // A broker-only node checks its callers in `observer`.
            self.raft = self.load(config, login, kraft.roles == Roles::Broker)?;
        }
        let replication = config.inter_broker_login(kraft).map_err(Box::from);
        match replication.and_then(|login| login.map(|login| self.load(config, login, false)).transpose()) {
            Ok(Some(replication)) => self.replication = replication,
            Ok(None) => {}
            // It asks the brokers only for their disk usage, and balances without it.
            Err(error) if kraft.roles == Roles::Controller => {
                tracing::info!(
                    "This controller will not consider the brokers' disk usage when it moves replicas: {error}"
                );
            }
            Err(error) => return Err(error),
        }
        Ok(self)
    }

    fn load(
        &mut self,
        config: &Config,
        settings: LoginSettings,
        are_callers_checked_later: bool,
    ) -> Result<NodeAuthentication, Box<dyn Error>> {
        let LoginSettings { listener, tls, rules, own, users } = settings;
        let tls = tls.map(|tls| LiveTls::open(listener.clone(), tls)).transpose()?;
        if let Some(tls) = &tls {
            self.certificates.push(Arc::clone(tls));
        }
        let (authorizer, metadata) = (config.node_authorizer(), Arc::clone(&self.metadata));
        let login = NodeLogin {
            listener,
            tls,
            rules,
            are_callers_checked_later,
            own: NodeUser::new(own.unwrap_or_else(|| (String::new(), Secret::from("")))),
            users: users.into_iter().map(NodeUser::new).collect(),
            authorizer: Box::new(move |principal, address| {
                authorizer.as_ref().is_none_or(|authorizer| {
                    let image = metadata.get().map_or_default(RaftHandle::image);
                    let requester = Requester::new(principal.clone(), address);
                    authorizer.allows(image.acls(), &requester, Operation::ClusterAction, Resource::CLUSTER)
                })
            }),
        };
        Ok(NodeAuthentication::Required(NodeKeys::with_login(login)?))
    }

    /// Makes the cluster's ACLs apply to nodes from now on.
    pub fn follow(&self, raft: &RaftHandle) {
        self.metadata.get_or_init(|| raft.clone());
    }
}
