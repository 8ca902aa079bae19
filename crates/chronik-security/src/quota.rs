//! Whom a quota is for.

use std::sync::Arc;

/// One part of whom a quota is for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QuotaName {
    /// All that have no quota of their own.
    Default,
    /// The one of this name.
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

/// Whom a quota is for: a user, a client id, a client id of a user, or an address.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QuotaEntity {
    /// The user, without the kind of principal.
    pub user: Option<QuotaName>,
    /// The client id.
    pub client_id: Option<QuotaName>,
    /// The address that connections come from.
    pub ip: Option<QuotaName>,
}

impl QuotaEntity {
    /// Whether there is such an entity: an address stands alone, and something must be named.
    pub fn is_valid(&self) -> bool {
        let by_name = self.user.is_some() || self.client_id.is_some();
        by_name != self.ip.is_some()
    }
}
