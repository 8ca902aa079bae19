//! Decides when to request a new token.

use std::time::{Duration, Instant};

use chronik_security::Secret;

use super::TokenError;

/// The shortest time between two requests to an issuer.
const PAUSE: Duration = Duration::from_secs(1);
/// The part of its lifetime after which a token is replaced. A session is renewed later, and so gets the next token.
const REFRESH_PERCENT: u32 = 70;

/// A token from an issuer.
#[derive(Debug)]
pub(super) struct Grant {
    pub(super) token: Secret,
    pub(super) lifetime: Duration,
}

#[derive(Debug)]
struct Current {
    token: Secret,
    refresh_at: Instant,
    expires_at: Instant,
}

/// The last token of an issuer.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    current: Option<Current>,
    /// When the last request ended, and its result.
    last: Option<(Instant, Result<Secret, TokenError>)>,
}

#[expect(clippy::disallowed_methods, reason = "tokens expire in real time")]
pub(super) fn now() -> Instant {
    Instant::now()
}

impl Cache {
    /// Returns the current token, or a new one if that is due. While the issuer fails, the current token is used until
    /// it expires. The argument of `request` is whether there is such a token.
    pub(super) fn get(
        &mut self,
        clock: &dyn Fn() -> Instant,
        request: impl FnOnce(bool) -> Result<Grant, TokenError>,
    ) -> Result<Secret, TokenError> {
        let start = clock();
        let result = match (&self.current, &self.last) {
            (Some(current), _) if start < current.refresh_at => Ok(current.token.clone()),
            (_, Some((at, result))) if start < *at + PAUSE => result.clone(),
            _ => {
                let result = request(self.unexpired(start).is_some()).map(|Grant { token, lifetime }| {
                    let refresh_at = start + lifetime * REFRESH_PERCENT / 100;
                    self.current =
                        Some(Current { token: token.clone(), refresh_at, expires_at: start + lifetime });
                    token
                });
                self.last = Some((clock(), result.clone()));
                result
            }
        };
        result.or_else(|error| self.unexpired(clock()).ok_or(error))
    }

    pub(super) fn note_rejection(&mut self) {
        if let (Some(current), Some((at, _))) = (&mut self.current, &self.last) {
            current.refresh_at = *at;
        }
    }

    fn unexpired(&self, now: Instant) -> Option<Secret> {
        self.current.as_ref().filter(|it| now < it.expires_at).map(|it| it.token.clone())
    }
}
