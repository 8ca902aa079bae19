//! Every rule of transactions, one test a rule, with Kafka's own error codes.

mod harness;

mod endings;
mod expiry;
mod fencing;
mod requests;
