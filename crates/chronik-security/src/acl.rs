//! Kafka's ACLs: an entry says who may do what, or may not, with the resources that a pattern matches.

use std::sync::Arc;

/// An enum of Kafka's numbers and names.
macro_rules! numbered {
    ($(#[$meta:meta])* $name:ident { $($variant:ident = $code:literal, $kafka:literal;)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[expect(missing_docs, reason = "the names are Kafka's")]
        pub enum $name {
            $($variant = $code,)*
        }

        impl $name {
            /// All of them, by their numbers.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Kafka's number of it.
            pub const fn code(self) -> i8 {
                self as i8
            }

            /// What Kafka gives this number; `None` for numbers that stand for no single one, as `ANY` does.
            pub const fn from_code(code: i8) -> Option<Self> {
                match code {
                    $($code => Some(Self::$variant),)*
                    _ => None,
                }
            }

            /// Kafka's name of it.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $kafka,)*
                }
            }
        }
    };
}

numbered! {
    /// What an ACL is about.
    ResourceType {
        Topic = 2, "TOPIC";
        Group = 3, "GROUP";
        Cluster = 4, "CLUSTER";
        TransactionalId = 5, "TRANSACTIONAL_ID";
        DelegationToken = 6, "DELEGATION_TOKEN";
        User = 7, "USER";
    }
}

numbered! {
    /// How an ACL names resources: one by its name, where `*` stands for all, or all whose names begin alike.
    PatternType {
        Literal = 3, "LITERAL";
        Prefixed = 4, "PREFIXED";
    }
}

numbered! {
    /// What is done to a resource.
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

numbered! {
    /// Whether it is allowed. What is denied to somebody is denied, whatever else allows it.
    Permission {
        Deny = 2, "DENY";
        Allow = 3, "ALLOW";
    }
}

/// The resources that an ACL is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Pattern {
    /// Their type.
    pub resource_type: ResourceType,
    /// How they are named.
    pub pattern_type: PatternType,
    /// The name, or what it begins with.
    pub name: Arc<str>,
}

/// Who may do what, or may not.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Entry {
    /// `User:alice`, or `User:*` for everybody.
    pub principal: Arc<str>,
    /// The address that they come from, or `*`.
    pub host: Arc<str>,
    /// What is done.
    pub operation: Operation,
    /// Whether it is allowed.
    pub permission: Permission,
}

/// One ACL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Acl {
    /// The resources.
    pub pattern: Pattern,
    /// Who may do what with them.
    pub entry: Entry,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_what_they_stand_for_go_both_ways() {
        for operation in Operation::ALL {
            assert_eq!(Operation::from_code(operation.code()), Some(*operation));
        }
        assert_eq!((Operation::from_code(1), Permission::from_code(3)), (None, Some(Permission::Allow)));
    }
}
