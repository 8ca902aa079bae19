//! The Kafka listeners: accepts connections, reads requests and sends the responses in order.
//!
//! One task per connection reads the available bytes, calls the broker ([`Service`]) for each request, and writes the
//! responses that are ready. Requests are not handed to other tasks.

mod admission_queue;
pub mod blocking;
mod budget;
mod budgets;
mod clock;
mod close_reason;
mod connection;
mod creation_rate;
mod file_region;
mod limits;
mod listener;
mod listener_security;
mod live;
mod log_rate_limiter;
mod outbox;
mod panic;
mod permit;
mod registry;
mod sender;
mod sendfile;
mod service;
mod startup;
mod stats;
pub mod tls;

pub use admission_queue::ADMISSION_QUEUE_MAX;
pub use budget::{Admission, Budget, Lease, SMALL_FRAME_BYTES_MAX};
pub use clock::Clock;
pub use creation_rate::CreationRate;
pub use limits::*;
pub use listener::{BindError, Gauges, Listener, Socket, SocketOptions, bind, canonical};
pub use listener_security::{ListenerSecurity, Mechanisms};
pub use live::LiveLimits;
pub use panic::panic_text;
pub use service::Service;
pub use startup::explain_startup;
pub use stats::{API_KEYS_MAX, ApiStats, LATENCY_BOUNDS_US, OWN_API_KEYS, Outcome, RequestStats};
