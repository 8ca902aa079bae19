//! The console sessions of this node. A session stores no password, and ends with the process.

use std::sync::Arc;

use chronik_client::Visitor;
use chronik_security::ScramCredential;
use chronik_types::MonotonicMs;

use crate::http::key::Key;

/// The maximum number of sessions. Each may hold 4 MB of chart data, and a cluster snapshot while its page is open.
const SESSIONS_MAX: usize = 64;
/// The maximum number of sessions per user, so that one user cannot evict all others.
const SESSIONS_PER_USER_MAX: usize = 8;
/// How long a session lasts without a request or an open page: an hour.
const IDLE_MS_MAX: u64 = 3_600_000;
/// The maximum age of a session: twelve hours.
const AGE_MS_MAX: u64 = 43_200_000;

/// A user's SCRAM credentials in the metadata, by mechanism. A user from the static configuration has none.
pub(super) type Credentials = [Option<Arc<ScramCredential>>; 2];

/// A login session and the user's view.
#[derive(Debug)]
pub(in crate::http) struct Session<View> {
    pub(in crate::http) key: Key,
    pub(in crate::http) visitor: Visitor,
    pub(in crate::http) view: View,
    /// The credentials as they were just before the password check.
    pub(super) credentials: Credentials,
    pub(super) began_at: MonotonicMs,
}

/// The sessions with the time of their last use, least recently used first.
#[derive(Debug)]
pub(super) struct Sessions<View>(Vec<(Arc<Session<View>>, MonotonicMs)>);

impl<View> Sessions<View> {
    pub(super) const fn new() -> Self {
        Self(Vec::new())
    }

    /// Adds a session. At either limit, the least recently used one is evicted.
    pub(super) fn add(&mut self, session: &Arc<Session<View>>) {
        let is_own = |other: &Session<View>| other.visitor.principal == session.visitor.principal;
        let has_most = SESSIONS_PER_USER_MAX <= self.0.iter().filter(|(other, _)| is_own(other)).count();
        if has_most || SESSIONS_MAX <= self.0.len() {
            self.take(|other| !has_most || is_own(other));
        }
        self.0.push((Arc::clone(session), session.began_at));
    }

    /// Finds a session that has not expired, and records its use.
    pub(super) fn find(
        &mut self,
        now: MonotonicMs,
        matches: impl Fn(&Session<View>) -> bool,
    ) -> Option<Arc<Session<View>>> {
        self.0.retain(|(session, used_at)| {
            now.since_ms(*used_at) < IDLE_MS_MAX && now.since_ms(session.began_at) < AGE_MS_MAX
        });
        let session = self.take(matches)?;
        self.0.push((Arc::clone(&session), now));
        Some(session)
    }

    /// Ends a session.
    pub(super) fn take(&mut self, matches: impl Fn(&Session<View>) -> bool) -> Option<Arc<Session<View>>> {
        let index = self.0.iter().position(|(session, _)| matches(session))?;
        Some(self.0.remove(index).0)
    }
}

#[cfg(test)]
mod tests {
    use chronik_security::Principal;

    use super::*;

    fn add(sessions: &mut Sessions<usize>, name: &str, view: usize) {
        let visitor = Visitor { principal: Principal::user(name), address: [127, 0, 0, 1].into() };
        let key = Key::generate().unwrap();
        sessions.add(&Arc::new(Session {
            key,
            visitor,
            view,
            credentials: [None, None],
            began_at: MonotonicMs(0),
        }));
    }

    #[test]
    fn sessions_are_limited_per_user_and_in_total() {
        let mut sessions = Sessions::new();
        add(&mut sessions, "alice", 0);
        (1..100).for_each(|number| add(&mut sessions, "bob", number));
        let left: Vec<usize> = sessions.0.iter().map(|(session, _)| session.view).collect();
        assert_eq!(left, [0, 92, 93, 94, 95, 96, 97, 98, 99]);
        (0..100).for_each(|number| add(&mut sessions, &number.to_string(), number));
        assert_eq!(sessions.0.len(), SESSIONS_MAX);
    }

    #[test]
    fn sessions_expire_when_idle_or_too_old() {
        let mut sessions = Sessions::new();
        (0..2).for_each(|number| add(&mut sessions, "alice", number));
        let mut is_valid =
            |view, at_ms| sessions.find(MonotonicMs(at_ms), |session| session.view == view).is_some();
        assert!(is_valid(0, IDLE_MS_MAX - 1) && !is_valid(1, IDLE_MS_MAX));
        assert!((IDLE_MS_MAX..AGE_MS_MAX).step_by(60_000).all(|at_ms| is_valid(0, at_ms)));
        assert!(!is_valid(0, AGE_MS_MAX));
    }
}
