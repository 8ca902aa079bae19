//! Decides which cluster a node belongs to, and which process is a member of it (ADR 32).
//!
//! Every decision is a function of what the node has stored and what other nodes have reported. The server supplies
//! sockets, files and time; the simulator supplies its own.
//!
//! | Question | Decided by |
//! |---|---|
//! | May a node with an empty directory bootstrap a cluster? | [`Survey`] |
//! | Who bootstraps, if the controllers are known only by address? | [`Discovery`] |
//! | Can it rejoin the cluster that it has found? | [`check_rejoin`] |
//! | Has one node moved, or the whole cluster? Where are the members dialled? | [`IdentityFile`] |
//! | Is another process running as this node? | [`check_duplicate`] |
//! | Is a connection accepted? | [`validate`], then [`verify`] |
//! | May a node join? | [`plan_join`], then [`check_admission`] |
//! | Two clusters have met: which one stops? | [`resolve_conflict`] |

mod abbreviation;
mod addresses;
mod admission;
mod bootstrap;
mod cluster_id;
mod conflict;
mod discovery;
mod peer;
mod rejection;
mod status;
mod validation;

pub use abbreviation::abbreviated_identity;
pub use addresses::{AddressChange, IdentityFile};
pub use admission::{JoinPlan, check_admission, plan_join};
pub use bootstrap::{Bootstrap, LISTEN_MS, Survey, check_rejoin};
pub use cluster_id::is_same_cluster_id;
pub use conflict::{CONFLICT_FILE, Resolution, resolve_conflict};
pub use discovery::{ANY_NODE, Discovered, Discovery, Introduction, ServerState};
pub use peer::{Peer, format_peers, parse_peers};
pub use rejection::{Rejection, RejectionKind};
pub use status::{LocalNode, Membership, NodeStatus, Probe, Process};
pub use validation::{
    Caller, CallerInfo, Route, Verdict, check_configured_id, check_duplicate, validate, verify,
};

#[cfg(test)]
mod tests;
