//! The rules of the transaction coordinator, one test per rule, with Kafka's error codes.

mod harness;

mod endings;
mod epoch_limit;
mod expiry;
mod fencing;
mod parked;
mod requests;
