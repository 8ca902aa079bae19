//! The settings about claims that do not fit the identity provider. Only its tokens reveal that, so the node logs each
//! warning when it first applies, and keeps it for `doctor`.

use std::collections::BTreeMap;

use chronik_security::{Identity, TokenRules, UnverifiedNames};
use parking_lot::Mutex;

/// A problem with the identity provider or its settings. It names no user.
#[derive(Clone, Debug)]
pub(crate) struct Problem {
    pub(crate) sentence: String,
    pub(crate) advice: &'static str,
}

/// What a warning is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WarningKind {
    AbsentGroups,
    UnverifiedUser,
    PairwiseSubject,
    DifferentUsers,
}

/// At most one warning for each kind and listener. `None` is one that a token has disproved.
#[derive(Debug, Default)]
pub(crate) struct ClaimWarnings(Mutex<BTreeMap<(WarningKind, String), Option<Problem>>>);

impl ClaimWarnings {
    /// Checks a user whom a listener or the console has accepted. `service` names that, as in `listener CLIENTS`.
    pub(crate) fn observe(&self, service: &str, rules: &TokenRules, identity: &Identity) {
        match &rules.groups_claim {
            Some(claim) if identity.lacks_groups => self.raise(WarningKind::AbsentGroups, service, || Problem {
                sentence: format!(
                    "no token for {service} has had the groups claim '{claim}' yet, so no ACL for a group has applied \
                     there, not even a DENY"
                ),
                advice: "make the identity provider send the claim, or correct sasl.oauthbearer.groups.claim.name; a \
                         nested claim needs a path such as $.realm_access.roles",
            }),
            Some(_) => drop(self.0.lock().insert((WarningKind::AbsentGroups, service.to_owned()), None)),
            None => {}
        }
        if identity.is_unverified && rules.unverified_names == UnverifiedNames::Warn {
            self.raise(WarningKind::UnverifiedUser, service, || Problem {
                sentence: format!(
                    "{service} has accepted a user name that the identity provider has not verified (email_verified), \
                     so a user could take another's ACLs"
                ),
                advice: "set sasl.oauthbearer.allow.unverified.user=false, or to true if users cannot edit the claim",
            });
        }
    }

    /// Logs and keeps a warning, unless it is known or disproved.
    pub(crate) fn raise(&self, kind: WarningKind, service: &str, problem: impl FnOnce() -> Problem) {
        self.0.lock().entry((kind, service.to_owned())).or_insert_with(|| {
            let problem = problem();
            problem.log();
            Some(problem)
        });
    }

    /// The warnings that apply.
    pub(crate) fn list(&self) -> Vec<Problem> {
        self.0.lock().values().flatten().cloned().collect()
    }
}

impl Problem {
    pub(crate) fn log(&self) {
        tracing::warn!("Identity provider: {}; {}", self.sentence, self.advice);
    }
}
