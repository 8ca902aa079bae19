//! The stored form of the cluster's console sessions, and their limits. It contains neither passwords nor keys.

use std::cmp::Reverse;
use std::net::IpAddr;

use chronik_metadata::ConfigMap;
use chronik_security::Principal;

use super::Method;
use crate::http::key::Key;
use crate::http::shared_state::Changes;

const NAME_PREFIX: &str = "console.session.";
/// The start of a session from single sign-on.
const OIDC_MARK: &str = "oidc ";
/// The maximum number of sessions in the cluster.
const SESSIONS_MAX: usize = 2_048;
/// The maximum size of all sessions, with their names.
const SESSIONS_BYTES_MAX: usize = 4 << 20;
/// The maximum number of sessions per user, so that one user cannot evict all others.
const SESSIONS_PER_USER_MAX: usize = 8;
/// How long a session lasts without a request or an open page: an hour.
const IDLE_MS_MAX: u64 = 3_600_000;
/// The maximum age of a session: twelve hours.
pub(super) const AGE_MS_MAX: u64 = 43_200_000;
/// How often the use of a session is stored: every five minutes.
const RENEWAL_INTERVAL_MS: i64 = 300_000;

/// A session. Its times are milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StoredSession {
    pub(super) began_at: i64,
    pub(super) used_at: i64,
    /// The address of the login.
    pub(super) address: IpAddr,
    /// See [`super::Credentials`] and [`super::Provider::prove`].
    pub(super) proof: String,
    pub(super) principal: Principal,
    pub(super) method: Method,
}

/// The name under which the session of a key is stored.
pub(super) fn entry_name(key: &Key) -> String {
    format!("{NAME_PREFIX}{}", key.digest())
}

/// The principal of a user who has logged in with a password. If there is a built-in administrator, the console accepts
/// no other password for that name.
pub(super) fn password_user(name: &str) -> Principal {
    Principal::user(name).vouched_by_node()
}

/// Whether the principal's text in a stored session is that of this user.
fn names_user(method: Method, text: &str, user: &str) -> bool {
    match method {
        Method::Password => text == user,
        // An encoded name has its length, so it is the prefix of no other user.
        Method::SingleSignOn => text.starts_with(&Principal::user(user).encode()),
    }
}

impl StoredSession {
    pub(super) fn encode(&self) -> String {
        let Self { began_at, used_at, address, proof, principal, method } = self;
        let (mark, user) = match method {
            Method::Password => ("", principal.name().to_owned()),
            Method::SingleSignOn => (OIDC_MARK, principal.encode()),
        };
        format!("{mark}{began_at} {used_at} {address} {proof} {user}")
    }

    /// Returns `None` if the session has expired or is malformed.
    pub(super) fn decode(text: &str, now: i64) -> Option<Self> {
        let (session, user) = Self::decode_head(text, now)?;
        let principal = match session.method {
            Method::Password => password_user(user),
            Method::SingleSignOn => Principal::decode(user).filter(|it| !it.is_built_in())?,
        };
        Some(Self { principal, ..session })
    }

    /// Like [`Self::decode`], for any entry of the shared state. Returns `None` unless it is a session of this user.
    pub(super) fn of_user(name: &str, text: &str, user: &str, now: i64) -> Option<Self> {
        let (head, encoded) = Self::decode_head(text, now).filter(|_| name.starts_with(NAME_PREFIX))?;
        names_user(head.method, encoded, user).then(|| Self::decode(text, now))?
    }

    /// Returns the session without its principal, and the text of that, which may have thousands of groups.
    fn decode_head(text: &str, now: i64) -> Option<(Self, &str)> {
        let (method, text) = text
            .strip_prefix(OIDC_MARK)
            .map_or((Method::Password, text), |rest| (Method::SingleSignOn, rest));
        let mut fields = text.splitn(5, ' ');
        let session = Self {
            began_at: fields.next()?.parse().ok()?,
            used_at: fields.next()?.parse().ok()?,
            address: fields.next()?.parse().ok()?,
            proof: fields.next()?.to_owned(),
            principal: Principal::anonymous(),
            method,
        };
        (now.abs_diff(session.used_at) < IDLE_MS_MAX && now.abs_diff(session.began_at) < AGE_MS_MAX)
            .then_some((session, fields.next()?))
    }

    /// How long the session lasts without further use, given its maximum age.
    pub(super) fn remaining_ms(&self, now: i64, age_ms_max: u64) -> u64 {
        age_ms_max
            .saturating_sub(now.abs_diff(self.began_at))
            .min(IDLE_MS_MAX.saturating_sub(now.abs_diff(self.used_at)))
    }

    /// The session with this use, if it is time to store that, and it would otherwise end before its maximum age.
    pub(super) fn renewed(&self, now: i64, age_ms_max: u64) -> Option<Self> {
        let can_extend = self.used_at.abs_diff(self.began_at) < age_ms_max.saturating_sub(IDLE_MS_MAX);
        (can_extend && RENEWAL_INTERVAL_MS <= now.saturating_sub(self.used_at))
            .then(|| Self { used_at: now, ..self.clone() })
    }

    /// The changes that add this session, and remove those that have expired or are least recently used at a limit.
    pub(super) fn add_to(
        &self,
        entries: ConfigMap,
        key: &Key,
        age_ms_max: impl Fn(Method) -> u64,
    ) -> Changes {
        let others = entries.into_iter().filter(|(name, _)| name.starts_with(NAME_PREFIX));
        let summary = |text: &str| {
            let (other, user) = Self::decode_head(text, self.began_at)?;
            let has_own_name = names_user(other.method, user, self.principal.name());
            (0 < other.remaining_ms(self.began_at, age_ms_max(other.method)))
                .then_some((other.used_at, has_own_name && other.method == self.method))
        };
        let mut others: Vec<_> =
            others.map(|(name, text)| (name.len() + text.len(), name, summary(&text))).collect();
        others.sort_by_key(|(.., session)| Reverse(*session));
        let (name, text) = (entry_name(key), self.encode());
        let (mut count, mut own_count, mut total_bytes) = (1, 1, name.len() + text.len());
        let mut changes = Changes::from([(name, Some(text))]);
        for (bytes, name, session) in others {
            let fits = count < SESSIONS_MAX && total_bytes + bytes <= SESSIONS_BYTES_MAX;
            match session {
                Some((_, is_own)) if fits && (!is_own || own_count < SESSIONS_PER_USER_MAX) => {
                    count += 1;
                    own_count += usize::from(is_own);
                    total_bytes += bytes;
                }
                Some(_) | None => drop(changes.insert(name, None)),
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use chronik_security::Groups;

    use super::*;

    fn session(user: &str, at: i64) -> StoredSession {
        StoredSession {
            began_at: at,
            used_at: at,
            address: [127, 0, 0, 1].into(),
            proof: "00".to_owned(),
            principal: password_user(user),
            method: Method::Password,
        }
    }

    fn add(entries: &mut ConfigMap, user: &str, at: i64) {
        for (name, value) in
            session(user, at).add_to(entries.clone(), &Key::generate().unwrap(), |_| AGE_MS_MAX)
        {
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
        entries.extend(
            (0..SESSIONS_MAX).map(|it| (format!("{NAME_PREFIX}{it}"), session(&it.to_string(), 0).encode())),
        );
        add(&mut entries, "alice", 100);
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
            if let Some(renewed) = StoredSession::decode(&text, now).unwrap().renewed(now, AGE_MS_MAX) {
                text = renewed.encode();
                renewal_count += 1;
            }
        }
        assert_eq!((StoredSession::decode(&text, age), renewal_count), (None, 132));
    }

    fn signed_on(user: &str, group: &str, at: i64) -> StoredSession {
        let principal = Principal::user(user).with_groups(Groups::new([group]));
        StoredSession { principal, method: Method::SingleSignOn, ..session(user, at) }
    }

    #[test]
    fn stored_form_keeps_the_method_and_the_groups() {
        for session in [
            session("admin", 0),
            session("Member:1:a1:b", 0),
            signed_on("admin", "", 0),
            signed_on("a\nb", "c d", 0),
        ] {
            assert_eq!(StoredSession::decode(&session.encode(), 0), Some(session));
        }
        assert_eq!(session("admin", 1).encode(), "1 1 127.0.0.1 00 admin");
        assert_eq!(StoredSession::decode("oidc 0 0 127.0.0.1 00 BuiltIn", 0), None);
    }

    #[test]
    fn large_sessions_are_evicted_at_the_size_limit() {
        let large = |at: i64| signed_on(&at.to_string(), &"g".repeat(1 << 20), at);
        let entries = (0..4).map(|at| (format!("{NAME_PREFIX}{at}"), large(at).encode())).collect();
        let changes = large(4).add_to(entries, &Key::generate().unwrap(), |_| AGE_MS_MAX);
        let removed: Vec<_> =
            changes.into_iter().filter_map(|(name, text)| text.is_none().then_some(name)).collect();
        assert_eq!(removed, ["console.session.0", "console.session.1"]);
    }

    #[test]
    fn single_sign_on_sessions_are_limited_per_user_and_end_at_their_maximum_age() {
        let removed_count = |user: &str, age_ms_max: u64| {
            let entries = (0..8).map(|at| (format!("{NAME_PREFIX}{at}"), signed_on("al", "a", at).encode()));
            signed_on(user, "b", 10)
                .add_to(entries.collect(), &Key::generate().unwrap(), |_| age_ms_max)
                .len()
                - 1
        };
        assert_eq!([removed_count("al", 99), removed_count("a", 99), removed_count("a", 8)], [1, 0, 3]);
        assert_eq!(signed_on("al", "a", 0).renewed(RENEWAL_INTERVAL_MS, IDLE_MS_MAX), None);
    }
}
