//! Derives the user and the groups from verified claims, or rejects them. Every port does so here (ACCESS-1).
//!
//! A Kafka client presents one source of claims. Single sign-on has up to three about the same person: the ID token, the
//! access token and `UserInfo`.

use serde_json::Value;

use super::{Claims, TokenError, TokenRules};
use crate::{Account, Groups, Principal};

/// The maximum length of a user name.
pub const USER_BYTES_MAX: usize = 1_024;

/// What happens to a user name that the provider marks as unverified, such as an `email` whose `email_verified` is not true.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UnverifiedNames {
    /// The token is rejected.
    #[default]
    Reject,
    /// The token is accepted as in Kafka, and the node warns.
    Warn,
    /// The token is accepted.
    Accept,
}

/// An accepted user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The user, with the groups.
    pub principal: Principal,
    /// Whether a groups claim is configured, but no source has it.
    pub lacks_groups: bool,
    /// Whether the provider marks the user name as unverified.
    pub is_unverified: bool,
}

impl TokenRules {
    /// Identifies the user. The first source that has a name gives it. The groups are those of all sources, so that none
    /// can hide a DENY.
    pub fn identify(&self, sources: &[&Claims]) -> Result<Identity, TokenError> {
        let user = self.user(sources).filter(|(_, name)| name.len() <= USER_BYTES_MAX);
        let Some((claim, name)) = user else {
            let (claim, setting) = (&self.subject_claim, self.subject_setting);
            let cause = match self.strimzi {
                Some(_) => "the token has no claim with the user name (oauth.username.claim)".to_owned(),
                None => format!("the claim '{claim}' has no valid user name; check {setting}"),
            };
            return Err(self.rejection(sources, cause));
        };
        let groups = self.groups(sources).map_err(|cause| TokenError::Claims {
            user: Some(name.clone()),
            cause,
            is_about_groups: true,
        })?;
        let flag = unverified_flag(claim, sources);
        if let Some(flag) = flag.as_ref().filter(|_| self.unverified_names == UnverifiedNames::Reject) {
            let cause = format!(
                "the identity provider has not verified the claim '{claim}' ({flag}); verify it there"
            );
            return Err(self.rejection(sources, cause));
        }
        if let Some(claim) = self.required_claims.unmet(sources) {
            let cause = format!(
                "the required claim '{claim}' is absent or has another value; use an account that this cluster admits"
            );
            return Err(self.rejection(sources, cause));
        }
        Ok(Identity {
            lacks_groups: groups.is_none(),
            is_unverified: flag.is_some(),
            principal: Principal::user(name)
                .with_groups(groups.unwrap_or_default())
                .with_account(account(sources)),
        })
    }

    /// Whether a further source could supply the user name, the groups or a required claim.
    pub fn is_incomplete(&self, sources: &[&Claims]) -> bool {
        self.user(sources).is_none()
            || self.groups(sources) == Ok(None)
            || self.required_claims.unmet(sources).is_some()
    }

    /// Whether a source has the groups claim, in any form.
    pub fn has_groups(&self, claims: &Claims) -> bool {
        self.groups_claim.is_some() && self.groups(&[claims]) != Ok(None)
    }

    /// The user name in the first source that has one.
    pub fn user_name(&self, sources: &[&Claims]) -> Option<String> {
        self.user(sources).map(|(_, name)| name)
    }

    /// The error for signed claims. It names their user, or else their subject.
    pub fn rejection(&self, sources: &[&Claims], cause: impl Into<String>) -> TokenError {
        let subject = || Some(account(sources)?.subject);
        let user = self.user_name(sources).filter(|name| name.len() <= USER_BYTES_MAX).or_else(subject);
        TokenError::Claims { user, cause: cause.into(), is_about_groups: false }
    }

    /// The claim that has the user name, and that name.
    fn user(&self, sources: &[&Claims]) -> Option<(&str, String)> {
        sources.iter().find_map(|claims| {
            if let Some(strimzi) = &self.strimzi {
                return strimzi.user(claims);
            }
            let name = claims.get(&self.subject_claim)?.as_str()?.trim();
            (!name.is_empty()).then(|| (self.subject_claim.as_str(), name.to_owned()))
        })
    }

    /// The user's groups, or `None` if a groups claim is configured but absent.
    fn groups(&self, sources: &[&Claims]) -> Result<Option<Groups>, String> {
        self.groups_claim.as_ref().map_or(Ok(Some(Groups::default())), |claim| claim.read(sources))
    }
}

/// The account in the first source that has a subject.
fn account(sources: &[&Claims]) -> Option<Account> {
    sources.iter().find_map(|claims| {
        let text = |name: &str| {
            claims.get(name)?.as_str().filter(|it| it.len() <= USER_BYTES_MAX).map(str::to_owned)
        };
        Some(Account { subject: text("sub")?, issuer: text("iss") })
    })
}

/// The flag with which a source marks a claim as unverified: OIDC's `email_verified` or `phone_number_verified`, or Entra
/// ID's `xms_edov`. Any value but true and null counts. Some providers send a string.
fn unverified_flag(claim: &str, sources: &[&Claims]) -> Option<String> {
    let is_true = |flag: &Value| {
        flag.as_bool() == Some(true) || flag.as_str().is_some_and(|text| text.eq_ignore_ascii_case("true"))
    };
    let flags = [Some(format!("{claim}_verified")), (claim == "email").then(|| "xms_edov".to_owned())];
    flags.into_iter().flatten().find(|flag| {
        sources.iter().any(|claims| claims.get(flag).is_some_and(|it| !it.is_null() && !is_true(it)))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{GroupsClaim, StrimziRules, UserClaim};

    #[test]
    fn unverified_name_is_rejected_by_kafkas_and_strimzis_rules() {
        for (claim, flag, value, is_rejected) in [
            ("email", "email_verified", json!(false), true),
            ("email", "email_verified", json!("False"), true),
            ("email", "email_verified", json!(0), true),
            ("email", "email_verified", json!("no"), true),
            ("email", "email_verified", json!([false]), true),
            ("email", "email_verified", json!(null), false),
            ("email", "email_verified", json!("True"), false),
            ("email", "xms_edov", json!(false), true),
            ("phone_number", "phone_number_verified", json!(false), true),
            ("email", "email_verified", json!(true), false),
            ("sub", "email_verified", json!(false), false),
        ] {
            let user_claims = ["absent", claim].iter().filter_map(|it| UserClaim::parse(it, "")).collect();
            let strimzi = Some(StrimziRules { user_claims, checks_type: false });
            for rules in [
                TokenRules { subject_claim: claim.to_owned(), ..TokenRules::default() },
                TokenRules { strimzi, ..TokenRules::default() },
            ] {
                let claims = json!({ claim: "al", flag: value });
                let error = rules.identify(&[claims.as_object().unwrap()]).err();
                assert_eq!(
                    error.as_ref().and_then(TokenError::user),
                    is_rejected.then_some("al"),
                    "{claims}"
                );
            }
        }
    }

    #[test]
    fn first_source_names_the_user_and_all_give_groups() {
        let rules = TokenRules { groups_claim: GroupsClaim::parse("g"), ..TokenRules::default() };
        let sources =
            [json!({ "g": [] }), json!({ "sub": "al", "g": "a" }), json!({ "sub": "bo", "g": ["b"] })];
        let sources = sources.each_ref().map(|it| it.as_object().unwrap());
        let expected = Principal::user("al").with_groups(Groups::new(["a", "b"]));
        let principal = rules.identify(&sources).unwrap().principal;
        assert_eq!((&principal, principal.account().unwrap().subject.as_str()), (&expected, "al"));
        assert!(rules.is_incomplete(&sources[..1]) && !rules.is_incomplete(&sources[..2]));
    }
}
