//! Collects the claims about a person from the ID token, the access token and `UserInfo`.
//!
//! Kafka clients present the access token, and providers such as Keycloak put roles only there.

use chronik_security::{
    Claims, Principal, RequiredClaims, TokenError, TokenKeys, TokenRules, UnverifiedNames, unverified_claims,
};
use chronik_types::TimestampMs;

use super::{Attempt, Exchange, SERVICE, SignOnError, text};
use crate::claim_warnings::{Problem, WarningKind};

/// Providers often omit these from the granted scopes.
const STANDARD_SCOPES: [&str; 4] = ["openid", "profile", "email", "offline_access"];

impl Exchange<'_> {
    /// Returns the user whom the token endpoint's response describes.
    pub(super) fn identify(
        &self,
        tokens: &Claims,
        keys: &TokenKeys,
        attempt: &Attempt,
        now: TimestampMs,
    ) -> Result<Principal, SignOnError> {
        let id = self.id_claims(token(tokens, "id_token")?, keys, attempt, now)?;
        self.complete(&id, tokens, keys, now).map_err(|error| SignOnError {
            user: error.user.or_else(|| self.provider.settings.rules.user_name(&[&id])),
            ..error
        })
    }

    fn complete(
        &self,
        id: &Claims,
        tokens: &Claims,
        keys: &TokenKeys,
        now: TimestampMs,
    ) -> Result<Principal, SignOnError> {
        let (rules, warnings) = (&self.provider.settings.rules, &self.provider.warnings);
        let access_token = text(tokens, "access_token").unwrap_or_default();
        let access = self.access_claims(access_token, id, keys, now);
        let mut sources: Vec<&Claims> = std::iter::once(id).chain(access.as_ref().ok()).collect();
        let has_user_info = text(&self.metadata, "userinfo_endpoint").is_some();
        let unverified = access.is_err().then(|| unverified_claims(access_token)).flatten();
        let misses_group = |verified: &[&Claims]| {
            unverified.as_ref().is_some_and(|claims| adds_group(rules, verified, claims))
        };
        let needs_info = rules.is_incomplete(&sources) || misses_group(&sources);
        let info = (has_user_info && needs_info).then(|| self.user_info(tokens, id, keys));
        let info = info.transpose()?;
        sources.extend(&info);
        let identity = rules.identify(&sources)?;
        if let Err(cause) = &access
            && misses_group(&sources)
        {
            return Err(SignOnError::rejected(format!(
                "only the access token has all groups, but {cause}; make the identity provider add them to the ID token"
            )));
        }
        // A user can remove a scope from the authorization URL, to escape the DENY ACLs of a group.
        if identity.lacks_groups
            && let Some(scope) = self.missing_scope(tokens)
        {
            return Err(SignOnError::rejected(format!(
                "the groups claim is absent, and the scope '{scope}' was not granted; grant it, or check console.oidc.scopes"
            )));
        }
        warnings.observe(SERVICE, rules, &identity);
        let other_name = access.as_ref().ok().and_then(|claims| rules.user_name(&[claims]));
        if other_name.is_some_and(|name| name != identity.principal.name()) {
            warnings.raise(WarningKind::DifferentUsers, SERVICE, || Problem {
                sentence: format!(
                    "the claim '{}' differs between a person's ID token and access token, so an ACL for the console's \
                     user misses that person's Kafka clients",
                    rules.subject_claim
                ),
                advice: "set sasl.oauthbearer.sub.claim.name to a claim that is equal in both",
            });
        }
        Ok(identity.principal)
    }

    /// The issuer, exactly as tokens spell it.
    fn issuer(&self) -> &str {
        text(&self.metadata, "issuer").unwrap_or(&self.provider.settings.issuer)
    }

    /// Validates an ID token, and returns its claims.
    fn id_claims(
        &self,
        token: &str,
        keys: &TokenKeys,
        attempt: &Attempt,
        now: TimestampMs,
    ) -> Result<Claims, SignOnError> {
        let settings = &self.provider.settings;
        let rules = TokenRules { issuer: Some(self.issuer().to_owned()), ..settings.rules.clone() };
        let (claims, _) = keys.valid_claims(token, &rules, now).map_err(|error| {
            if error != TokenError::UnknownKey {
                return error.into();
            }
            SignOnError::rejected(format!(
                "{error}; if the application has a signing key of its own, as Entra ID allows, remove that key"
            ))
        })?;
        let cause = if text(&claims, "nonce") != Some(&attempt.nonce()) {
            "the ID token belongs to another login (nonce)"
        } else if text(&claims, "azp").is_some_and(|party| party != settings.client_id) {
            "the ID token was issued to another client (azp)"
        } else if text(&claims, "sub").is_none_or(str::is_empty) {
            "the ID token has no subject (sub)"
        } else {
            return Ok(claims);
        };
        Err(rules.rejection(&[&claims], cause).into())
    }

    /// The claims of an access token, or why it has none that count. It may be opaque, and have any audience.
    fn access_claims(
        &self,
        token: &str,
        id: &Claims,
        keys: &TokenKeys,
        now: TimestampMs,
    ) -> Result<Claims, String> {
        // AD FS has a second issuer.
        let issuer = text(&self.metadata, "access_token_issuer").unwrap_or_else(|| self.issuer());
        let skew_ms = self.provider.settings.rules.skew_ms;
        let rules = TokenRules { issuer: Some(issuer.to_owned()), skew_ms, ..TokenRules::default() };
        let (claims, _) = keys.valid_claims(token, &rules, now).map_err(|error| error.to_string())?;
        // Keycloak may omit the subject, and Okta has the ID token's in `uid`.
        let is_same = [text(&claims, "sub"), text(&claims, "uid")].contains(&text(id, "sub"));
        if is_same || !claims.contains_key("sub") {
            Ok(claims)
        } else {
            Err("it describes another user than the ID token (sub)".to_owned())
        }
    }

    /// Requests `UserInfo`, which may be signed.
    fn user_info(&self, tokens: &Claims, id: &Claims, keys: &TokenKeys) -> Result<Claims, SignOnError> {
        let authorization = format!("Bearer {}", token(tokens, "access_token")?);
        let info = self.call("userinfo_endpoint", Some(&authorization), None, Some(keys)).map_err(|error| {
            let remedy = "UserInfo is needed only if the tokens lack the user's name, the groups or a required claim, \
                          so make the provider add them there.";
            SignOnError { cause: format!("{} {remedy}", error.cause), ..error }
        })?;
        if text(&info, "sub") != text(id, "sub") {
            return Err(SignOnError::rejected("UserInfo describes another user than the ID token (sub)"));
        }
        Ok(info)
    }

    /// A configured scope that was not granted, if the token response lists the scopes.
    fn missing_scope(&self, tokens: &Claims) -> Option<&str> {
        let granted: Vec<&str> = text(tokens, "scope")?.split(' ').chain(STANDARD_SCOPES).collect();
        self.provider.settings.scopes.split(' ').find(|scope| !granted.contains(scope))
    }
}

/// Whether `other` names a group that the sources lack, or has a groups claim that cannot be read completely.
fn adds_group(rules: &TokenRules, sources: &[&Claims], other: &Claims) -> bool {
    let lenient = TokenRules {
        required_claims: RequiredClaims::default(),
        unverified_names: UnverifiedNames::Accept,
        ..rules.clone()
    };
    let count =
        |claims: &[&Claims]| lenient.identify(claims).ok().map(|it| it.principal.groups().names().count());
    let mut all = sources.to_vec();
    all.push(other);
    rules.has_groups(other) && count(sources) != count(&all)
}

fn token<'a>(tokens: &'a Claims, name: &str) -> Result<&'a str, SignOnError> {
    text(tokens, name)
        .ok_or_else(|| SignOnError::unavailable(format!("its token_endpoint returned no {name}")))
}
