//! Authorized operations (KIP-430), as a bit set indexed by operation code.
//!
//! Without an authorizer, every operation that applies to the resource type is authorized.

use chronik_security::{Operation, Resource};

use crate::authorization::Permissions;

/// Kafka's value for "not requested".
pub(super) const OPERATIONS_UNKNOWN: i32 = i32::MIN;

const READ: i32 = 1 << 3;
const WRITE: i32 = 1 << 4;
const CREATE: i32 = 1 << 5;
const DELETE: i32 = 1 << 6;
const ALTER: i32 = 1 << 7;
const DESCRIBE: i32 = 1 << 8;
const CLUSTER_ACTION: i32 = 1 << 9;
const DESCRIBE_CONFIGS: i32 = 1 << 10;
const ALTER_CONFIGS: i32 = 1 << 11;
const IDEMPOTENT_WRITE: i32 = 1 << 12;

/// All operations on a topic.
pub(super) const TOPIC_OPERATIONS: i32 =
    READ | WRITE | CREATE | DELETE | ALTER | DESCRIBE | DESCRIBE_CONFIGS | ALTER_CONFIGS;

/// All operations on the cluster.
const CLUSTER_OPERATIONS: i32 =
    CREATE | ALTER | DESCRIBE | CLUSTER_ACTION | DESCRIBE_CONFIGS | ALTER_CONFIGS | IDEMPOTENT_WRITE;

/// All operations on a group.
pub(super) const GROUP_OPERATIONS: i32 = READ | DELETE | DESCRIBE | DESCRIBE_CONFIGS | ALTER_CONFIGS;

/// Returns the client's authorized cluster operations, or none if it may not describe the cluster.
pub(super) fn cluster_operations(permissions: &Permissions<'_>) -> i32 {
    if permissions.is_visible(Operation::Describe, Resource::CLUSTER) {
        permissions.operations(Resource::CLUSTER, CLUSTER_OPERATIONS)
    } else {
        0
    }
}
