//! Whether a coordinator serves requests.

use chronik_types::ErrorCode;

/// Whether requests can be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The log is being read; clients get `COORDINATOR_LOAD_IN_PROGRESS`.
    Loading,
    /// Requests are served.
    Active,
    /// The partition has another leader; clients get `NOT_COORDINATOR`.
    Unloaded,
}

impl Phase {
    /// Fails if requests cannot be served now.
    pub(crate) fn check_serving(self) -> Result<(), ErrorCode> {
        match self {
            Self::Loading => Err(ErrorCode::CoordinatorLoadInProgress),
            Self::Unloaded => Err(ErrorCode::NotCoordinator),
            Self::Active => Ok(()),
        }
    }
}
