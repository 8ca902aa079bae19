//! Kafka's ACL model. An ACL allows or denies a principal an operation on the resources that match a pattern.

use std::sync::Arc;

/// Defines an enum with Kafka's wire codes and names.
macro_rules! kafka_enum {
    ($(#[$meta:meta])* $name:ident { $($variant:ident = $code:literal, $kafka:literal;)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[expect(missing_docs, reason = "the variants use Kafka's names")]
        pub enum $name {
            $($variant = $code,)*
        }

        impl $name {
            /// All variants, ordered by code.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The code in Kafka's protocol.
            pub const fn code(self) -> i8 {
                self as i8
            }

            /// Returns the variant with this code, or `None` for an unknown code or a filter-only code such as `ANY`.
            pub const fn from_code(code: i8) -> Option<Self> {
                match code {
                    $($code => Some(Self::$variant),)*
                    _ => None,
                }
            }

            /// The name that Kafka uses.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $kafka,)*
                }
            }
        }
    };
}

kafka_enum! {
    /// The type of resource that an ACL applies to.
    ResourceType {
        Topic = 2, "TOPIC";
        Group = 3, "GROUP";
        Cluster = 4, "CLUSTER";
        TransactionalId = 5, "TRANSACTIONAL_ID";
        DelegationToken = 6, "DELEGATION_TOKEN";
        User = 7, "USER";
    }
}

kafka_enum! {
    /// How an ACL matches resource names: exactly, with `*` matching every name, or by prefix.
    PatternType {
        Literal = 3, "LITERAL";
        Prefixed = 4, "PREFIXED";
    }
}

kafka_enum! {
    /// An operation on a resource.
    Operation {
        All = 2, "ALL";
        Read = 3, "READ";
        Write = 4, "WRITE";
        Create = 5, "CREATE";
        Delete = 6, "DELETE";
        Alter = 7, "ALTER";
        Describe = 8, "DESCRIBE";
        ClusterAction = 9, "CLUSTER_ACTION";
        DescribeConfigs = 10, "DESCRIBE_CONFIGS";
        AlterConfigs = 11, "ALTER_CONFIGS";
        IdempotentWrite = 12, "IDEMPOTENT_WRITE";
        CreateTokens = 13, "CREATE_TOKENS";
        DescribeTokens = 14, "DESCRIBE_TOKENS";
        TwoPhaseCommit = 15, "TWO_PHASE_COMMIT";
    }
}

kafka_enum! {
    /// Whether an ACL allows or denies the operation. A matching DENY overrides every ALLOW.
    Permission {
        Deny = 2, "DENY";
        Allow = 3, "ALLOW";
    }
}

/// A resource pattern: the resources that an ACL applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Pattern {
    /// The resource type.
    pub resource_type: ResourceType,
    /// Whether `name` is a literal name or a prefix.
    pub pattern_type: PatternType,
    /// The resource name or prefix.
    pub name: Arc<str>,
}

/// An access control entry: the principal, host, operation and permission of an ACL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Entry {
    /// `User:alice`, or `User:*` for all principals.
    pub principal: Arc<str>,
    /// The client's IP address or network, or `*` for any.
    pub host: Arc<str>,
    /// The operation.
    pub operation: Operation,
    /// Whether the operation is allowed or denied.
    pub permission: Permission,
}

/// An ACL binding: a resource pattern and an access control entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Acl {
    /// The resource pattern.
    pub pattern: Pattern,
    /// The access control entry.
    pub entry: Entry,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_round_trip() {
        for operation in Operation::ALL {
            assert_eq!(Operation::from_code(operation.code()), Some(*operation));
        }
        assert_eq!((Operation::from_code(1), Permission::from_code(3)), (None, Some(Permission::Allow)));
    }
}
