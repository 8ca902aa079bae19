//! Tests of the reader, in virtual time and against a bucket whose GETs complete on demand.

mod failures;
mod lookups;
mod memory;
mod prefetch;
mod reads;
mod world;
