//! OAUTHBEARER (RFC 7628): `n,,^Aauth=Bearer TOKEN^A^A`, where `^A` is the byte 1 and further `key=value` pairs may
//! follow.

use chronik_security::AuthenticationFailure;

/// Parses the client's message, and returns the token and the optional authorization id.
pub(super) fn token(message: &[u8]) -> Result<(&str, Option<&str>), AuthenticationFailure> {
    let unreadable = AuthenticationFailure::new("malformed OAUTHBEARER message");
    let text = std::str::from_utf8(message).map_err(|_| unreadable)?;
    let (header, pairs) = text.split_once('\u{1}').ok_or(unreadable)?;
    let authorization =
        header.strip_prefix("n,").and_then(|rest| rest.strip_suffix(',')).ok_or(unreadable)?;
    let claimed = authorization.strip_prefix("a=");
    if claimed.is_none() && !authorization.is_empty() {
        return Err(unreadable);
    }
    let value = pairs.split('\u{1}').find_map(|pair| pair.strip_prefix("auth=")).ok_or(unreadable)?;
    let (scheme, token) = value.split_once(' ').ok_or(unreadable)?;
    let is_valid = scheme.eq_ignore_ascii_case("bearer") && !token.is_empty();
    if is_valid { Ok((token, claimed)) } else { Err(unreadable) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_parsed_among_extensions_and_malformed_messages_are_rejected() {
        for good in [&b"n,,\x01auth=Bearer a.b.c\x01\x01"[..], b"n,,\x01host=x\x01auth=bearer a.b.c\x01\x01"]
        {
            assert_eq!(token(good), Ok(("a.b.c", None)));
        }
        for wrong in [
            &b""[..],
            b"n,,",
            b"n,,\x01\x01",
            b"n,x,\x01auth=Bearer a\x01\x01",
            b"n,,\x01auth=Basic a\x01\x01",
        ] {
            assert!(token(wrong).is_err(), "{wrong:?}");
        }
    }
}
