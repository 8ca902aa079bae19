//! Iceberg tables of topics, without IO.
//!
//! One [`Writer`] per table reads the topic's checkpointed objects from the bucket, and commits rows and offsets together
//! with one create-only PUT. It also does all maintenance, so commits have no conflicts to resolve (ADR 93).

pub mod append;
mod change;
mod columns;
mod config;
mod context;
pub mod data;
mod deletes;
mod error;
pub mod format;
mod index;
pub mod merge;
pub mod rows;
pub mod source;
pub mod upsert;
pub mod versions;
mod warnings;
mod writer;

pub use change::{Attempt, Change, ColumnMetrics, Content, Entry, TableFile};
pub use chronik_schema::{Typing, Value};
pub use columns::{Columns, Field, Type, field_id};
pub use config::{Config, Layout, Mode, Partitioning};
pub use context::{Context, Host, Loan, Part, Place, Schemas, TABLES, Topic};
pub use error::TableError;
pub use index::Index;
pub use source::{Gap, Position, Progress};
pub use versions::Summary;
pub use writer::{Publication, Step, Writer};
