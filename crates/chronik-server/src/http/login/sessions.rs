//! The stored form of the cluster's console sessions, and their limits. It contains neither passwords nor keys.

use std::cmp::Reverse;
use std::net::IpAddr;

use chronik_metadata::ConfigMap;

use crate::http::key::Key;
use crate::http::shared_state::Changes;

const NAME_PREFIX: &str = "console.session.";
/// The maximum number of sessions in the cluster.
const SESSIONS_MAX: usize = 256;
/// The maximum number of sessions per user, so that one user cannot evict all others.
const SESSIONS_PER_USER_MAX: usize = 8;
/// How long a session lasts without a request or an open page: an hour.
const IDLE_MS_MAX: u64 = 3_600_000;
/// The maximum age of a session: twelve hours.
const AGE_MS_MAX: u64 = 43_200_000;
/// How often the use of a session is stored: every five minutes.
const RENEWAL_INTERVAL_MS: i64 = 300_000;

/// A session. Its times are milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StoredSession {
    pub(super) began_at: i64,
    pub(super) used_at: i64,
    /// The address of the login.
    pub(super) address: IpAddr,
    /// See [`super::Credentials`].
    pub(super) proof: String,
    pub(super) user: String,
}

/// The name under which the session of a key is stored.
pub(super) fn entry_name(key: &Key) -> String {
    format!("{NAME_PREFIX}{}", key.digest())
}

impl StoredSession {
    pub(super) fn encode(&self) -> String {
        let Self { began_at, used_at, address, proof, user } = self;
        format!("{began_at} {used_at} {address} {proof} {user}")
    }

    /// Returns `None` if the session has expired or is malformed.
    pub(super) fn decode(text: &str, now: i64) -> Option<Self> {
        let mut fields = text.splitn(5, ' ');
        let session = Self {
            began_at: fields.next()?.parse().ok()?,
            used_at: fields.next()?.parse().ok()?,
            address: fields.next()?.parse().ok()?,
            proof: fields.next()?.to_owned(),
            user: fields.next()?.to_owned(),
        };
        (now.abs_diff(session.used_at) < IDLE_MS_MAX && now.abs_diff(session.began_at) < AGE_MS_MAX)
            .then_some(session)
    }

    /// The session with this use, if it is time to store that.
    pub(super) fn renewed(&self, now: i64) -> Option<Self> {
        (RENEWAL_INTERVAL_MS <= now.saturating_sub(self.used_at))
            .then(|| Self { used_at: now, ..self.clone() })
    }

    /// The changes that add this session, and remove those that have expired or are least recently used at a limit.
    pub(super) fn add_to(&self, entries: ConfigMap, key: &Key) -> Changes {
        let others = entries.into_iter().filter(|(name, _)| name.starts_with(NAME_PREFIX));
        let mut others: Vec<_> =
            others.map(|(name, text)| (name, Self::decode(&text, self.began_at))).collect();
        others.sort_by_key(|(_, session)| Reverse(session.as_ref().map(|session| session.used_at)));
        let mut changes = Changes::from([(entry_name(key), Some(self.encode()))]);
        let (mut count, mut own_count) = (1, 1);
        for (name, session) in others {
            match session.map(|session| session.user == self.user) {
                Some(is_own) if count < SESSIONS_MAX && (!is_own || own_count < SESSIONS_PER_USER_MAX) => {
                    count += 1;
                    own_count += usize::from(is_own);
                }
                Some(_) | None => drop(changes.insert(name, None)),
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(user: &str, at: i64) -> StoredSession {
        StoredSession {
            began_at: at,
            used_at: at,
            address: [127, 0, 0, 1].into(),
            proof: "00".to_owned(),
            user: user.to_owned(),
        }
    }

    fn add(entries: &mut ConfigMap, user: &str, at: i64) {
        for (name, value) in session(user, at).add_to(entries.clone(), &Key::generate().unwrap()) {
            entries.remove(&name);
            entries.extend(value.map(|value| (name, value)));
        }
    }

    #[test]
    fn sessions_are_limited_per_user_and_in_total_and_expired_ones_are_removed() {
        let mut entries = ConfigMap::new();
        add(&mut entries, "alice", 0);
        (1..100).for_each(|at| add(&mut entries, "bob", at));
        let mut left: Vec<i64> =
            entries.values().map(|text| StoredSession::decode(text, 0).unwrap().began_at).collect();
        left.sort_unstable();
        assert_eq!(left, [0, 92, 93, 94, 95, 96, 97, 98, 99]);
        (0..300).for_each(|at| add(&mut entries, &at.to_string(), at));
        assert_eq!(entries.len(), SESSIONS_MAX);
        add(&mut entries, "alice", 4_000_000);
        assert_eq!(entries.len(), 1);
    }

    #[test]
    fn sessions_expire_when_idle_or_too_old() {
        let (idle, age) = (IDLE_MS_MAX.cast_signed(), AGE_MS_MAX.cast_signed());
        let mut text = session("a b", 0).encode();
        assert_eq!(StoredSession::decode(&text, idle - 1), Some(session("a b", 0)));
        assert_eq!(StoredSession::decode(&text, idle), None);
        let mut renewal_count = 0;
        for now in (0..age).step_by(60_000) {
            if let Some(renewed) = StoredSession::decode(&text, now).unwrap().renewed(now) {
                text = renewed.encode();
                renewal_count += 1;
            }
        }
        assert_eq!((StoredSession::decode(&text, age), renewal_count), (None, 143));
    }
}
