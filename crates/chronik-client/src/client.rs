//! A cluster as a client sees it: nodes by their ids, and a connection to each that is asked.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;

use chronik_protocol::messages::{
    FindCoordinatorRequest, FindCoordinatorResponse, MetadataRequest, MetadataResponse,
};

use crate::address::Address;
use crate::ask::Ask;
use crate::connection::Connection;
use crate::deadline::{CONNECT_MAX, Deadline};
use crate::error::ClientError;
use crate::security::Security;

/// Nodes that are asked at once, each on a thread of its own. A larger cluster is asked in turns.
const NODES_AT_ONCE_MAX: usize = 64;

/// Connections to one node that are kept for the next question.
const IDLE_MAX: usize = 2;

/// The addresses that a user gave, and where.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    /// The addresses, of which one that answers is enough.
    pub addresses: Vec<Address>,
    /// Who gave them, such as `CHRONIK_BOOTSTRAP`, for messages.
    pub origin: String,
    /// How connections are secured.
    pub security: Arc<Security>,
}

/// A node that is in service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its id.
    pub id: i32,
    /// Where it sends its clients.
    pub address: Address,
    /// Its rack, where it has one.
    pub rack: Option<String>,
}

/// A cluster that has answered once. Clones share their connections.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
}

struct Shared {
    /// The address that answered.
    entry: Address,
    security: Arc<Security>,
    /// The node behind that address, where that is known: it is asked there, wherever it sends its clients.
    entry_node: Option<i32>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    nodes: BTreeMap<i32, Node>,
    idle: BTreeMap<Address, Vec<Connection>>,
    /// Nodes that gave no answer, the deadline that they had, and what went wrong.
    silent: BTreeMap<i32, (Deadline, Arc<ClientError>)>,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("entry", &self.shared.entry).finish_non_exhaustive()
    }
}

impl Client {
    /// Asks all addresses at once, and goes on with the first that answers. Where none does, the error is that of the first
    /// address in the list.
    pub fn connect(bootstrap: &Bootstrap, deadline: Deadline) -> Result<Self, ClientError> {
        Self::connect_to(bootstrap, None, deadline)
    }

    /// The same where it is known which node listens at the addresses. That node may advertise an address that is of no use
    /// here, such as a container's published port seen from inside.
    pub fn connect_to(
        bootstrap: &Bootstrap,
        node: Option<i32>,
        deadline: Deadline,
    ) -> Result<Self, ClientError> {
        let (sender, receiver) = mpsc::channel();
        for (rank, address) in bootstrap.addresses.iter().take(NODES_AT_ONCE_MAX).enumerate() {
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
                Ok(connection) => return Self::enter(connection, node, &bootstrap.security, deadline),
                Err(error) => {
                    failures.insert(rank, error);
                }
            }
        }
        let first = failures.into_iter().next().map(|(_, error)| error);
        Err(first.unwrap_or(ClientError::NoAddress))
    }

    fn enter(
        connection: Connection,
        entry_node: Option<i32>,
        security: &Arc<Security>,
        deadline: Deadline,
    ) -> Result<Self, ClientError> {
        let (entry, security) = (connection.address().clone(), Arc::clone(security));
        let shared = Shared { entry, entry_node, security, state: Mutex::default() };
        let client = Self { shared: Arc::new(shared) };
        client.keep(connection);
        // No topic: the nodes are what counts.
        let question = MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
        client.metadata(&question, deadline)?;
        Ok(client)
    }

    /// The address that answered first.
    pub fn entry(&self) -> &Address {
        &self.shared.entry
    }

    /// How its connections are secured.
    pub fn security(&self) -> &Security {
        &self.shared.security
    }

    /// The nodes in service, as last heard.
    pub fn nodes(&self) -> Vec<Node> {
        self.state().nodes.values().cloned().collect()
    }

    /// Asks for metadata, and remembers the nodes that the answer names.
    pub fn metadata(
        &self,
        request: &MetadataRequest,
        deadline: Deadline,
    ) -> Result<MetadataResponse, ClientError> {
        let answer = self.any(request, deadline)?;
        let nodes = answer.brokers.iter().filter_map(|broker| {
            let port = u16::try_from(broker.port).ok()?;
            let address = Address { host: broker.host.clone(), port };
            Some((broker.node_id, Node { id: broker.node_id, address, rack: broker.rack.clone() }))
        });
        self.state().nodes = nodes.collect();
        Ok(answer)
    }

    /// Asks the node that answered first; when it is gone, each of the others.
    pub fn any<Q: Ask>(&self, request: &Q, deadline: Deadline) -> Result<Q::Answer, ClientError> {
        let entry = &self.shared.entry;
        let others: Vec<Node> = self
            .nodes()
            .into_iter()
            .filter(|node| node.address != *entry && self.shared.entry_node != Some(node.id))
            .collect();
        // An entry that hangs must leave time for the others.
        let patience = if others.is_empty() { deadline } else { deadline.at_most(CONNECT_MAX) };
        let failure = match self.at(entry, request, patience) {
            Err(error) if error.is_silence() => error,
            answer => return answer,
        };
        let answers =
            others.iter().map(|node| self.at(&node.address, request, deadline.at_most(CONNECT_MAX)));
        answers.into_iter().find_map(Result::ok).ok_or(failure)
    }

    /// Asks one node. One that has been silent is not asked again before the same deadline: who asks it several things
    /// waits for it once.
    pub fn node<Q: Ask>(&self, id: i32, request: &Q, deadline: Deadline) -> Result<Q::Answer, ClientError> {
        let node = self.known(id)?;
        if let Some((during, error)) = self.state().silent.get(&id)
            && during.is_same(deadline)
        {
            return Err(ClientError::Again(Arc::clone(error)));
        }
        let error = match self.at(&node.address, request, deadline) {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        let is_unreachable = matches!(error, ClientError::Unknown { .. } | ClientError::Connect { .. });
        let error = if is_unreachable && node.address != self.shared.entry {
            ClientError::Advertised { node: id, address: node.address, source: Box::new(error) }
        } else {
            error
        };
        Err(if error.is_silence() { self.remember(id, deadline, error) } else { error })
    }

    /// A node, with the address at which it is asked.
    fn known(&self, id: i32) -> Result<Node, ClientError> {
        let mut node = self.state().nodes.get(&id).cloned().ok_or(ClientError::NodeAway(id))?;
        if self.shared.entry_node == Some(id) {
            node.address = self.shared.entry.clone();
        }
        Ok(node)
    }

    /// Notes that a node gave no answer.
    fn remember(&self, id: i32, deadline: Deadline, error: ClientError) -> ClientError {
        let error = Arc::new(error);
        self.state().silent.insert(id, (deadline, Arc::clone(&error)));
        ClientError::Again(error)
    }

    /// First and last version of each API that a node offers, by key.
    pub fn versions(&self, id: i32, deadline: Deadline) -> Result<BTreeMap<i16, (i16, i16)>, ClientError> {
        let node = self.known(id)?;
        let connection = self.connection(&node.address, deadline)?;
        let versions = connection.versions().clone();
        self.keep(connection);
        Ok(versions)
    }

    /// The version in which a node is asked such a request; `None` where it does not offer any.
    pub fn version_at<Q: Ask>(&self, id: i32, deadline: Deadline) -> Result<Option<i16>, ClientError> {
        let node = self.known(id)?;
        let connection = self.connection(&node.address, deadline)?;
        let version = connection.version_of::<Q>();
        self.keep(connection);
        Ok(version)
    }

    /// Asks several nodes at once. Each has an answer or an error in the result: also one that is silent for long after
    /// the others have answered.
    pub fn each<Q: Ask>(
        &self,
        requests: BTreeMap<i32, Q>,
        deadline: Deadline,
    ) -> BTreeMap<i32, Result<Q::Answer, ClientError>> {
        let asked: Vec<i32> = requests.keys().copied().collect();
        if let [only] = asked.as_slice() {
            let answers = requests.into_values().map(|request| (*only, self.node(*only, &request, deadline)));
            return answers.collect();
        }
        let waiting = Arc::new(Mutex::new(requests));
        let (sender, receiver) = mpsc::channel();
        for _ in 0..asked.len().min(NODES_AT_ONCE_MAX) {
            let (client, waiting, sender) = (self.clone(), Arc::clone(&waiting), sender.clone());
            let work = move || {
                // The lock is released before the node is asked, or a silent node would hold up the others.
                let next = || locked(&waiting).pop_first();
                while let Some((id, request)) = next() {
                    if sender.send((id, client.node(id, &request, deadline))).is_err() {
                        break;
                    }
                }
            };
            // Where the system gives no more threads, those that run do the work.
            if thread::Builder::new().name("asker".to_owned()).spawn(work).is_err() {
                break;
            }
        }
        drop(sender);
        let mut answers = BTreeMap::new();
        let mut patience = deadline;
        while answers.len() < asked.len() {
            let Some((id, answer)) = patience.remaining().and_then(|left| receiver.recv_timeout(left).ok())
            else {
                break;
            };
            if answer.is_ok() && !Q::IS_LONG {
                patience = deadline.at_most(deadline.straggler_max());
            }
            answers.insert(id, answer);
        }
        for id in asked {
            answers.entry(id).or_insert_with(|| {
                let node = self.state().nodes.get(&id).cloned();
                let error = node.map_or(ClientError::NodeAway(id), |node| silent::<Q>(&node, deadline));
                Err(self.remember(id, deadline, error))
            });
        }
        answers
    }

    /// The node that coordinates a group.
    pub fn coordinator(
        &self,
        group: &str,
        deadline: Deadline,
    ) -> Result<FindCoordinatorResponse, ClientError> {
        self.any(&FindCoordinatorRequest { key: group.to_owned(), ..Default::default() }, deadline)
    }

    /// Asks over a connection that is kept, or over a new one where the node has closed that in the meantime. A change has
    /// a new one always: nobody could tell whether it was made before the kept one broke.
    fn at<Q: Ask>(
        &self,
        address: &Address,
        request: &Q,
        deadline: Deadline,
    ) -> Result<Q::Answer, ClientError> {
        if !Q::IS_CHANGE
            && let Some(mut kept) = self.kept(address)
        {
            match kept.ask(request, deadline) {
                Err(ClientError::Closed { .. } | ClientError::Broken { .. }) => {}
                answer => {
                    self.keep_after(kept, &answer);
                    return answer;
                }
            }
        }
        let mut connection = Connection::open(address, &self.shared.security, deadline)?;
        let answer = connection.ask(request, deadline);
        self.keep_after(connection, &answer);
        answer
    }

    fn connection(&self, address: &Address, deadline: Deadline) -> Result<Connection, ClientError> {
        let open = || Connection::open(address, &self.shared.security, deadline);
        self.kept(address).map_or_else(open, Ok)
    }

    fn kept(&self, address: &Address) -> Option<Connection> {
        self.state().idle.get_mut(address)?.pop()
    }

    fn keep(&self, connection: Connection) {
        let mut state = self.state();
        let idle = state.idle.entry(connection.address().clone()).or_default();
        if idle.len() < IDLE_MAX {
            idle.push(connection);
        }
    }

    fn keep_after<A>(&self, connection: Connection, answer: &Result<A, ClientError>) {
        if matches!(answer, Ok(_) | Err(ClientError::Unsupported { .. })) {
            self.keep(connection);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.shared.state)
    }
}

fn silent<Q: Ask>(node: &Node, deadline: Deadline) -> ClientError {
    let request = Q::NAME.strip_suffix("Request").unwrap_or(Q::NAME);
    let limit = if deadline.remaining().is_some() { deadline.straggler_max() } else { deadline.limit() };
    ClientError::Timeout { address: node.address.clone(), request, limit }
}

/// What a thread has left that panicked is whole: nothing here is changed in several steps.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
