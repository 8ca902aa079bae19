//! Quota entities, which identify the clients that a quota applies to.

use std::sync::Arc;

/// One component of a quota entity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QuotaName {
    /// The default, for all names without a quota of their own.
    Default,
    /// A specific name.
    Named(Arc<str>),
}

impl QuotaName {
    /// The name; `None` for the default.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Default => None,
            Self::Named(name) => Some(name),
        }
    }
}

impl From<Option<&str>> for QuotaName {
    fn from(name: Option<&str>) -> Self {
        name.map_or(Self::Default, |name| Self::Named(name.into()))
    }
}

/// The subject of a quota: a user, a client id, a combination of both, or an IP address.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QuotaEntity {
    /// The user name, without the principal type.
    pub user: Option<QuotaName>,
    /// The client id.
    pub client_id: Option<QuotaName>,
    /// The client IP address.
    pub ip: Option<QuotaName>,
}

impl QuotaEntity {
    /// Whether the entity is valid: it has at least one component, and an IP address is not combined with others.
    pub fn is_valid(&self) -> bool {
        let by_name = self.user.is_some() || self.client_id.is_some();
        by_name != self.ip.is_some()
    }
}
