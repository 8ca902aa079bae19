//! The SCRAM users of a new cluster, in the syntax of `kafka-storage format --add-scram`.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;

use crate::{ITERATIONS_MAX, ITERATIONS_MIN, ScramCredential, ScramMechanism, Secret};

/// One user with one mechanism: `SCRAM-SHA-256=[name=alice,password=secret]`.
#[derive(Clone)]
pub struct InitialUser {
    /// The user name.
    pub name: String,
    /// The mechanism.
    pub mechanism: ScramMechanism,
    iterations: u32,
    salt: Option<Vec<u8>>,
    password: Password,
}

#[derive(Clone)]
enum Password {
    Clear(Secret),
    Salted(Vec<u8>),
}

impl fmt::Debug for InitialUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "InitialUser({:?}, {})", self.name, self.mechanism.name())
    }
}

impl InitialUser {
    /// Parses entries that are separated by semicolons, commas or whitespace. Errors quote nothing from the input.
    pub fn parse_list(mut text: &str) -> Result<Vec<Self>, String> {
        let mut users = Vec::new();
        loop {
            text = text.trim_start_matches(is_separator);
            if text.is_empty() {
                return Ok(users);
            }
            let number = users.len().saturating_add(1);
            let (user, rest) = Self::parse(text).map_err(|cause| format!("entry {number} {cause}"))?;
            users.push(user);
            text = rest;
        }
    }

    /// Parses the first entry, and returns it with the remaining text.
    fn parse(text: &str) -> Result<(Self, &str), String> {
        let (mechanism, rest) = ScramMechanism::ALL
            .into_iter()
            .find_map(|mechanism| Some((mechanism, text.strip_prefix(mechanism.name())?.strip_prefix("=[")?)))
            .ok_or("does not start with SCRAM-SHA-256=[ or SCRAM-SHA-512=[")?;
        let (mut fields, rest) = fields(rest)?;
        let mut take = |name: &str| fields.remove(name).filter(|value| !value.is_empty());
        let decoded = |name: &str, text: Option<&str>| {
            let bytes = text.map(|text| STANDARD_NO_PAD.decode(text.trim_end_matches('='))).transpose();
            bytes.map_err(|_| format!("has a {name} that is not valid base64"))
        };
        let name = take("name").ok_or("has no name")?.to_owned();
        let salt = decoded("salt", take("salt"))?.filter(|salt| !salt.is_empty());
        let iterations = take("iterations")
            .map_or(Some(ITERATIONS_MIN), |text| text.parse().ok())
            .filter(|count| (ITERATIONS_MIN..=ITERATIONS_MAX).contains(count))
            .ok_or_else(|| format!("needs {ITERATIONS_MIN} to {ITERATIONS_MAX} iterations"))?;
        let password = match (take("password"), decoded("saltedpassword", take("saltedpassword"))?) {
            (Some(password), _) => Password::Clear(password.into()),
            (None, Some(salted)) if salt.is_some() => Password::Salted(salted),
            (None, Some(_)) => return Err("has a saltedpassword but no salt".to_owned()),
            (None, None) => return Err("has neither a password nor a saltedpassword".to_owned()),
        };
        if !fields.is_empty() {
            return Err(
                "has a field other than name, password, salt, saltedpassword and iterations".to_owned()
            );
        }
        Ok((Self { name, mechanism, iterations, salt, password }, rest))
    }

    /// Derives the credential. `random_salt` is used if the entry has no salt.
    pub fn credential(&self, random_salt: &[u8]) -> ScramCredential {
        let salt = self.salt.as_deref().unwrap_or(random_salt);
        match &self.password {
            Password::Clear(password) => {
                ScramCredential::from_password(self.mechanism, password.expose(), salt, self.iterations)
            }
            Password::Salted(salted) => {
                ScramCredential::from_salted_password(self.mechanism, salted, salt, self.iterations)
            }
        }
    }
}

fn is_separator(char: char) -> bool {
    matches!(char, ';' | ',') || char.is_whitespace()
}

/// Parses `name=value,…]`, and returns the fields with the remaining text. A value may contain `]` unless the end of
/// the list or another entry follows it, and a value in double quotes may contain commas too.
fn fields(mut text: &str) -> Result<(BTreeMap<&str, &str>, &str), &'static str> {
    let ends_entry = |text: &str| {
        let next = text.strip_prefix(']').map(|rest| rest.trim_start_matches(is_separator));
        next.is_some_and(|next| next.is_empty() || next.starts_with("SCRAM-"))
    };
    let ends_value = |text: &str| text.starts_with(',') || ends_entry(text);
    let mut fields = BTreeMap::new();
    loop {
        let (name, rest) = text.split_once('=').ok_or("has a field without '='")?;
        let splits = |text| str::char_indices(text).map(move |(at, _)| str::split_at(text, at));
        let quoted = rest.strip_prefix('"').and_then(|inner| {
            splits(inner).find_map(|(value, after)| {
                Some((value, after.strip_prefix('"').filter(|after| ends_value(after))?))
            })
        });
        let (value, after) = quoted
            .or_else(|| splits(rest).find(|(_, after)| ends_value(after)))
            .ok_or("does not end with ']'")?;
        fields.insert(name.trim(), value);
        match after.strip_prefix(',') {
            Some(next) => text = next,
            None => return Ok((fields, after.strip_prefix(']').unwrap_or(after))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_yield_credentials_for_their_passwords() {
        let salted = STANDARD_NO_PAD.encode(ScramMechanism::Sha512.salt_password("pencil", b"salt", 8_192));
        let text = format!(
            "SCRAM-SHA-256=[name=a,password=p=]q;r];SCRAM-SHA-256=[password=\"x,]y\",name=\"b\"],\n\
             SCRAM-SHA-512=[name=c,iterations=8192,salt=\"c2FsdA==\",saltedpassword=\"{salted}==\"];"
        );
        let users = InitialUser::parse_list(&text).unwrap();
        assert_eq!(users.len(), 3);
        for (user, (name, password)) in users.iter().zip([("a", "p=]q;r"), ("b", "x,]y"), ("c", "pencil")]) {
            assert_eq!(user.name, name);
            assert!(user.credential(b"random").matches_password(user.mechanism, password), "{name}");
        }
    }

    #[test]
    fn invalid_entries_are_rejected_without_their_text() {
        for (fields, cause) in [
            ("password=hunter2]", "has no name"),
            ("name=a]", "neither a password"),
            ("name=a,password=hunter2", "does not end"),
            ("name=a,password=x,hunter2]", "without '='"),
            ("name=a,password=x,hunter2=y]", "a field other than"),
            ("name=a,saltedpassword=aGk=]", "no salt"),
            ("name=a,password=hunter2,salt=%]", "base64"),
            ("name=a,password=hunter2,iterations=1]", "4096 to 16384"),
            ("name=a,password=b];SCRAM-SHA-1=[name=a,password=hunter2]", "entry 2 does not start"),
        ] {
            let error = InitialUser::parse_list(&format!("SCRAM-SHA-256=[{fields}")).unwrap_err();
            assert!(error.contains(cause) && !error.contains("hunter2"), "{error}");
        }
    }
}
