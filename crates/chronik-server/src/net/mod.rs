//! Sockets: accepting clients, reading their requests, sending the answers in order.
//!
//! One task per connection does all of it on one thread: read what has arrived, have the broker run each request
//! to completion, write the answers that are ready. Nothing is handed to another task on the way.

mod budget;
mod budgets;
mod close_reason;
mod connection;
mod creation_rate;
mod entrance;
mod file_region;
mod limits;
mod listener;
mod live;
mod lobby;
mod log_gate;
mod outbox;
mod registry;
mod seat;
mod sender;
mod service;

pub use budget::{Admission, Budget, Lease, SMALL_FRAME_BYTES_MAX};
pub use creation_rate::CreationRate;
pub use entrance::{Entrance, Mechanisms};
pub(crate) use file_region::{Reading, read_now};
pub use limits::*;
pub(crate) use listener::canonical;
pub use listener::{BindError, Gauges, Listener, Socket, SocketOptions, bind};
pub use live::LiveLimits;
pub use lobby::LOBBY_MAX;
pub use service::Service;
