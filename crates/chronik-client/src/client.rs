//! The cluster client: tracks nodes by id and pools connections to them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;

use chronik_protocol::messages::{
    DescribeClusterRequest, FindCoordinatorRequest, FindCoordinatorResponse, MetadataRequest,
    MetadataResponse,
};
use chronik_types::ErrorCode;

use crate::address::Address;
use crate::connection::Connection;
use crate::deadline::{CONNECT_MAX, Deadline};
use crate::error::ClientError;
use crate::request::Ask;
use crate::security::Security;

/// The maximum number of nodes queried concurrently, one thread each. Further nodes wait for a free thread.
const CONCURRENT_NODES_MAX: usize = 64;

/// The maximum number of idle connections pooled per node.
const IDLE_MAX: usize = 2;

/// The endpoint type of controllers in `DescribeCluster`.
const ENDPOINT_CONTROLLER: i8 = 2;

/// The bootstrap addresses and the settings for connecting to them.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    /// The addresses. One reachable address is enough.
    pub addresses: Vec<Address>,
    /// The source of the addresses, such as `CHRONIK_BOOTSTRAP`, for error messages.
    pub origin: String,
    /// The TLS and SASL settings.
    pub security: Arc<Security>,
}

/// An active node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The node id.
    pub id: i32,
    /// The advertised address.
    pub address: Address,
    /// The rack, if any.
    pub rack: Option<String>,
}

/// A client connected to a cluster. Clones share the connection pool.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    /// The address that [`Client::any`] tries first, if not the bootstrap address.
    preferred: Option<Address>,
}

struct Shared {
    /// The bootstrap address that responded first.
    entry: Address,
    security: Arc<Security>,
    /// The node at that address, if known. Requests to it use that address instead of its advertised one.
    bootstrap_node: Option<i32>,
    /// Whether the addresses are those of controller listeners, which do not serve Metadata.
    is_for_controllers: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    nodes: BTreeMap<i32, Node>,
    idle: BTreeMap<Address, Vec<Connection>>,
    /// The nodes that failed to respond, each with the deadline of that request and the error.
    unresponsive: BTreeMap<i32, (Deadline, Arc<ClientError>)>,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("entry", &self.shared.entry).finish_non_exhaustive()
    }
}

impl Client {
    /// Connects to all bootstrap addresses concurrently and uses the first that responds. If none does, returns the
    /// error of the first address in the list that has accepted a connection, or else of the first one.
    pub fn connect(bootstrap: &Bootstrap, deadline: Deadline) -> Result<Self, ClientError> {
        Self::connect_to(bootstrap, None, deadline)
    }

    /// Like [`Client::connect`], for callers that know which node listens at the bootstrap addresses. That node's
    /// advertised address is then not used. It may be unreachable from here, like a container's published port from
    /// inside the container.
    pub fn connect_to(
        bootstrap: &Bootstrap,
        node: Option<i32>,
        deadline: Deadline,
    ) -> Result<Self, ClientError> {
        let client =
            Self::from_connection(Self::dial(bootstrap, deadline)?, node, false, &bootstrap.security);
        // Request no topics; only the node list is needed.
        let request = MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
        client.metadata(&request, deadline)?;
        Ok(client)
    }

    /// Like [`Client::connect`], for the addresses of controller listeners (KIP-919). The client's nodes are then the
    /// controllers, and it can send only admin requests. It has no nodes if a broker listener responds.
    pub fn connect_to_controllers(bootstrap: &Bootstrap, deadline: Deadline) -> Result<Self, ClientError> {
        let client = Self::from_connection(Self::dial(bootstrap, deadline)?, None, true, &bootstrap.security);
        let response = client.any(&describe_controllers(), deadline)?;
        if response.error_code == ErrorCode::ClusterAuthorizationFailed.code() {
            let reason = "a controller listener requires ALTER on the cluster (CLUSTER_AUTHORIZATION_FAILED)";
            return Err(ClientError::NotLetIn { address: client.entry().clone(), reason: reason.to_owned() });
        }
        let nodes = response.brokers.into_iter().filter_map(|node| {
            let address = Address { host: node.host, port: u16::try_from(node.port).ok()? };
            Some((node.broker_id, Node { id: node.broker_id, address, rack: node.rack }))
        });
        client.state().nodes = nodes.collect();
        Ok(client)
    }

    /// Returns whether the client is connected to controller listeners.
    pub fn is_for_controllers(&self) -> bool {
        self.shared.is_for_controllers
    }

    /// Opens a connection to the first bootstrap address that responds.
    fn dial(bootstrap: &Bootstrap, deadline: Deadline) -> Result<Connection, ClientError> {
        let (sender, receiver) = mpsc::channel();
        for (rank, address) in bootstrap.addresses.iter().take(CONCURRENT_NODES_MAX).enumerate() {
            let (sender, address) = (sender.clone(), address.clone());
            let security = Arc::clone(&bootstrap.security);
            let dialer = move || drop(sender.send((rank, Connection::open(&address, &security, deadline))));
            if let Err(source) = thread::Builder::new().name("dialer".to_owned()).spawn(dialer) {
                let address = bootstrap.addresses.get(rank).cloned();
                let address = address.unwrap_or(Address { host: String::new(), port: 0 });
                return Err(ClientError::Connect { address, source });
            }
        }
        drop(sender);
        let mut failures = BTreeMap::new();
        for (rank, opened) in receiver {
            match opened {
                Ok(connection) => return Ok(connection),
                Err(error) => {
                    failures.insert(rank, error);
                }
            }
        }
        let first = failures.into_values().min_by_key(ClientError::is_unsent);
        let explain = |error| crate::protocol_probe::explain(error, &bootstrap.security, deadline);
        Err(first.map_or(ClientError::NoAddress, explain))
    }

    fn from_connection(
        connection: Connection,
        bootstrap_node: Option<i32>,
        is_for_controllers: bool,
        security: &Arc<Security>,
    ) -> Self {
        let (entry, security) = (connection.address().clone(), Arc::clone(security));
        let shared = Shared { entry, bootstrap_node, is_for_controllers, security, state: Mutex::default() };
        let client = Self { shared: Arc::new(shared), preferred: None };
        client.release(connection);
        client
    }

    /// Returns a clone that sends [`Client::any`] and [`Client::metadata`] to this node instead of the bootstrap node.
    #[must_use]
    pub fn via(&self, id: i32) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            preferred: self.lookup_node(id).ok().map(|node| node.address),
        }
    }

    /// Returns the bootstrap address that responded first.
    pub fn entry(&self) -> &Address {
        &self.shared.entry
    }

    /// Returns the TLS and SASL settings.
    pub fn security(&self) -> &Security {
        &self.shared.security
    }

    /// Returns the active nodes from the latest metadata response.
    pub fn nodes(&self) -> Vec<Node> {
        self.state().nodes.values().cloned().collect()
    }

    /// Fetches metadata and updates the node list.
    pub fn metadata(
        &self,
        request: &MetadataRequest,
        deadline: Deadline,
    ) -> Result<MetadataResponse, ClientError> {
        let response = self.any(request, deadline)?;
        let nodes = response.brokers.iter().filter_map(|broker| {
            let port = u16::try_from(broker.port).ok()?;
            let address = Address { host: broker.host.clone(), port };
            Some((broker.node_id, Node { id: broker.node_id, address, rack: broker.rack.clone() }))
        });
        self.state().nodes = nodes.collect();
        Ok(response)
    }

    /// Sends a request to the bootstrap node, falling back to the other nodes if it is unreachable.
    pub fn any<Q: Ask>(&self, request: &Q, deadline: Deadline) -> Result<Q::Answer, ClientError> {
        let entry = self.preferred.as_ref().unwrap_or(&self.shared.entry);
        let others: Vec<Node> = self
            .nodes()
            .into_iter()
            .filter(|node| node.address != *entry && self.shared.bootstrap_node != Some(node.id))
            .collect();
        // If the bootstrap node hangs, leave time to try the others.
        let wait_deadline = if others.is_empty() { deadline } else { deadline.at_most(CONNECT_MAX) };
        let mut failure = match self.send_to(entry, request, wait_deadline) {
            Err(error) if error.is_silence() => error,
            response => return response,
        };
        for node in &others {
            match self.send_to(&node.address, request, deadline.at_most(CONNECT_MAX)) {
                Ok(response) => return Ok(response),
                // The caller may have another request for such a node.
                Err(error @ ClientError::Unsupported { .. }) => failure = error,
                Err(_) => {}
            }
        }
        Err(failure)
    }

    /// Like [`Client::any`], for a request that may be slow or must not be sent twice. It goes to the first node that
    /// responds to a metadata request, and only to that node.
    pub fn any_once<Q: Ask>(&self, request: &Q, deadline: Deadline) -> Result<Q::Answer, ClientError> {
        let entry = &self.shared.entry;
        let others = self.nodes().into_iter().filter(|node| self.shared.bootstrap_node != Some(node.id));
        let others: Vec<Address> =
            others.map(|node| node.address).filter(|address| address != entry).collect();
        let probe = MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
        let responds = |address: &&Address| {
            let deadline = deadline.at_most(CONNECT_MAX);
            if self.is_for_controllers() {
                self.send_to(address, &describe_controllers(), deadline).is_ok()
            } else {
                self.send_to(address, &probe, deadline).is_ok()
            }
        };
        let chosen = if others.is_empty() { None } else { [entry].into_iter().chain(&others).find(responds) };
        self.send_to(chosen.unwrap_or(entry), request, deadline)
    }

    /// Sends a request to one node. If the node already failed to respond under the same deadline, returns that error
    /// immediately, so that an operation with several requests waits for the node only once.
    pub fn node<Q: Ask>(&self, id: i32, request: &Q, deadline: Deadline) -> Result<Q::Answer, ClientError> {
        let node = self.lookup_node(id)?;
        if let Some((during, error)) = self.state().unresponsive.get(&id)
            && during.is_same(deadline)
        {
            return Err(ClientError::Again(Arc::clone(error)));
        }
        let error = match self.send_to(&node.address, request, deadline) {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        let error = self.name_advertised(node, error);
        Err(if error.is_silence() { self.cache_failure(id, deadline, error) } else { error })
    }

    /// Opens a connection to one node that belongs to the caller, and not to the pool.
    pub fn open(&self, id: i32, deadline: Deadline) -> Result<Connection, ClientError> {
        let node = self.lookup_node(id)?;
        Connection::open(&node.address, &self.shared.security, deadline)
            .map_err(|error| self.name_advertised(node, error))
    }

    /// Says so if the address that could not be reached is the node's advertised one.
    fn name_advertised(&self, node: Node, error: ClientError) -> ClientError {
        let is_unreachable = matches!(error, ClientError::Unknown { .. } | ClientError::Connect { .. });
        if is_unreachable && node.address != self.shared.entry {
            ClientError::Advertised { node: node.id, address: node.address, source: Box::new(error) }
        } else {
            error
        }
    }

    /// Looks up a node, with the address to use for it.
    fn lookup_node(&self, id: i32) -> Result<Node, ClientError> {
        let mut node = self.state().nodes.get(&id).cloned().ok_or(ClientError::NodeAway(id))?;
        if self.shared.bootstrap_node == Some(id) {
            node.address = self.shared.entry.clone();
        }
        Ok(node)
    }

    /// Caches the error of a node that did not respond.
    fn cache_failure(&self, id: i32, deadline: Deadline, error: ClientError) -> ClientError {
        let error = Arc::new(error);
        self.state().unresponsive.insert(id, (deadline, Arc::clone(&error)));
        ClientError::Again(error)
    }

    /// Returns the minimum and maximum version of each API that a node supports, by API key.
    pub fn versions(&self, id: i32, deadline: Deadline) -> Result<BTreeMap<i16, (i16, i16)>, ClientError> {
        let node = self.lookup_node(id)?;
        let connection = self.connection(&node.address, deadline)?;
        let versions = connection.versions().clone();
        self.release(connection);
        Ok(versions)
    }

    /// Returns the version used to send `Q` to a node, or `None` if there is no common version.
    pub fn version_at<Q: Ask>(&self, id: i32, deadline: Deadline) -> Result<Option<i16>, ClientError> {
        let node = self.lookup_node(id)?;
        let connection = self.connection(&node.address, deadline)?;
        let version = connection.version_of::<Q>();
        self.release(connection);
        Ok(version)
    }

    /// Sends requests to several nodes concurrently and returns a result for each. A node that lags behind the others
    /// by more than [`Deadline::straggler_max`] gets a timeout error, unless [`Ask::IS_LONG`] is set.
    pub fn each<Q: Ask>(
        &self,
        requests: BTreeMap<i32, Q>,
        deadline: Deadline,
    ) -> BTreeMap<i32, Result<Q::Answer, ClientError>> {
        let node_ids: Vec<i32> = requests.keys().copied().collect();
        if let [only] = node_ids.as_slice() {
            let responses =
                requests.into_values().map(|request| (*only, self.node(*only, &request, deadline)));
            return responses.collect();
        }
        let waiting = Arc::new(Mutex::new(requests));
        let (sender, receiver) = mpsc::channel();
        for _ in 0..node_ids.len().min(CONCURRENT_NODES_MAX) {
            let (client, waiting, sender) = (self.clone(), Arc::clone(&waiting), sender.clone());
            let work = move || {
                // Release the lock before sending, or an unresponsive node would block the other threads.
                let next = || locked(&waiting).pop_first();
                while let Some((id, request)) = next() {
                    if sender.send((id, client.node(id, &request, deadline))).is_err() {
                        break;
                    }
                }
            };
            // If no more threads can be spawned, the running ones handle the remaining nodes.
            if thread::Builder::new().name("asker".to_owned()).spawn(work).is_err() {
                break;
            }
        }
        drop(sender);
        let mut responses = BTreeMap::new();
        let mut wait_deadline = deadline;
        while responses.len() < node_ids.len() {
            let Some((id, response)) =
                wait_deadline.remaining().and_then(|left| receiver.recv_timeout(left).ok())
            else {
                break;
            };
            if response.is_ok() && !Q::IS_LONG {
                wait_deadline = deadline.at_most(deadline.straggler_max());
            }
            responses.insert(id, response);
        }
        for id in node_ids {
            responses.entry(id).or_insert_with(|| {
                let node = self.state().nodes.get(&id).cloned();
                let error =
                    node.map_or(ClientError::NodeAway(id), |node| timeout_error::<Q>(&node, deadline));
                Err(self.cache_failure(id, deadline, error))
            });
        }
        responses
    }

    /// Looks up a group's coordinator.
    pub fn coordinator(
        &self,
        group: &str,
        deadline: Deadline,
    ) -> Result<FindCoordinatorResponse, ClientError> {
        self.any(&FindCoordinatorRequest { key: group.to_owned(), ..Default::default() }, deadline)
    }

    /// Sends a request over a pooled connection, or over a new one if the node has closed it. A request that changes
    /// the cluster always gets a new connection: if a pooled one broke, it would be unknown whether the change was
    /// applied.
    fn send_to<Q: Ask>(
        &self,
        address: &Address,
        request: &Q,
        deadline: Deadline,
    ) -> Result<Q::Answer, ClientError> {
        if !request.is_change()
            && let Some(mut pooled) = self.take_idle(address)
            && pooled.renew_session(&self.shared.security, deadline).is_ok()
        {
            match pooled.ask(request, deadline) {
                Err(ClientError::Closed { .. } | ClientError::Broken { .. }) => {}
                response => {
                    self.release_if_usable(pooled, &response);
                    return response;
                }
            }
        }
        let mut connection = Connection::open(address, &self.shared.security, deadline)?;
        let response = connection.ask(request, deadline);
        self.release_if_usable(connection, &response);
        response
    }

    fn connection(&self, address: &Address, deadline: Deadline) -> Result<Connection, ClientError> {
        let open = || Connection::open(address, &self.shared.security, deadline);
        self.take_idle(address).map_or_else(open, Ok)
    }

    fn take_idle(&self, address: &Address) -> Option<Connection> {
        self.state().idle.get_mut(address)?.pop()
    }

    fn release(&self, connection: Connection) {
        let mut state = self.state();
        let idle = state.idle.entry(connection.address().clone()).or_default();
        if idle.len() < IDLE_MAX {
            idle.push(connection);
        }
    }

    fn release_if_usable<A>(&self, connection: Connection, response: &Result<A, ClientError>) {
        if matches!(response, Ok(_) | Err(ClientError::Unsupported { .. })) {
            self.release(connection);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.shared.state)
    }
}

fn describe_controllers() -> DescribeClusterRequest {
    DescribeClusterRequest { endpoint_type: ENDPOINT_CONTROLLER, ..DescribeClusterRequest::default() }
}

fn timeout_error<Q: Ask>(node: &Node, deadline: Deadline) -> ClientError {
    let request = Q::NAME.split_once("Request").map_or(Q::NAME, |(api, _)| api);
    let limit = if deadline.remaining().is_some() { deadline.straggler_max() } else { deadline.limit() };
    ClientError::Timeout { address: node.address.clone(), request, limit }
}

/// Locks a mutex, ignoring poisoning. This is safe because every update here is a single step.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
