//! Translates the settings of the providers' own tools into the library's variables, and names those without effect.

mod aws;
mod aws_keys;
mod aws_profile;
mod azure;
mod files;
mod google;

use std::str::FromStr;
use std::sync::Arc;

pub(crate) use aws_keys::ProfileKeys;
pub(crate) use files::{CleanCopy, read_text};

use crate::location::Provider;
use crate::variables::{ALIASES, Variables};

/// The settings of one provider.
pub(crate) struct Settings {
    /// The variables, including those that other settings imply.
    pub(crate) variables: Variables,
    /// The settings without which the client has another identity, server or encryption than the operator wants.
    pub(crate) unsupported: Vec<String>,
    /// The other settings without effect.
    pub(crate) warnings: Vec<String>,
    /// The files that some variables now name.
    pub(crate) copies: Vec<CleanCopy>,
    /// Set if the access keys come from an AWS profile.
    pub(crate) profile_keys: Option<Arc<ProfileKeys>>,
    /// The variables that the messages have named.
    reported: Vec<&'static str>,
}

impl Settings {
    /// Reads the files that the variables name, but contacts no server.
    pub(crate) fn resolve(provider: Provider, variables: &Variables) -> Result<Self, String> {
        let mut settings = Self {
            variables: variables.clone(),
            unsupported: Vec::new(),
            warnings: Vec::new(),
            copies: Vec::new(),
            profile_keys: None,
            reported: Vec::new(),
        };
        match provider {
            Provider::S3 => aws::resolve(&mut settings),
            Provider::Google => google::resolve(&mut settings)?,
            Provider::Azure => azure::resolve(&mut settings)?,
        }
        Ok(settings)
    }

    fn report(&mut self, is_needed: bool, text: String) {
        if is_needed { &mut self.unsupported } else { &mut self.warnings }.push(text);
    }

    /// Reports those of the variables that are set. They are needed unless another setting replaces them.
    fn reject(&mut self, is_needed: bool, names: &[&'static str], explanation: &str) {
        for name in names {
            if self.variables.get(name).is_some() {
                self.reported.push(name);
                self.report(is_needed, format!("{name} {explanation}"));
            }
        }
    }

    /// Reports the credential sources of which a variable is missing. The first variable of each selects it.
    fn reject_incomplete(&mut self, is_needed: bool, sources: &[&[&'static str]]) {
        for (first, others) in sources.iter().filter_map(|names| names.split_first()) {
            if let Some(missing) = others.iter().find(|name| self.variables.get(name).is_none()) {
                self.reject(
                    is_needed,
                    &[first],
                    &format!("has no effect without {missing}; set both, or neither"),
                );
            }
        }
    }

    /// Warns of the provider's variables that are neither `known` nor among the library's keys `K`.
    fn warn_of_unknown<K: FromStr>(&mut self, provider: Provider, known: &[&str]) {
        let is_unknown = |name: &&str| {
            name.to_ascii_lowercase().parse::<K>().is_err()
                && !known.contains(name)
                && !self.reported.contains(name)
                && ALIASES.iter().all(|(alias, _)| alias != name)
        };
        let names: Vec<_> = self.variables.of(provider).map(|(name, _)| name).filter(is_unknown).collect();
        if !names.is_empty() {
            self.warnings.push(format!("Chronik does not read {}; check the spelling", names.join(", ")));
        }
    }

    /// Makes the variables name files that the library can read.
    fn clean_files(&mut self, names: &[&str]) {
        for name in names {
            if let Some(copy) = self.variables.get(name).and_then(CleanCopy::if_needed) {
                self.variables.set(name, &copy.path());
                self.copies.push(copy);
            }
        }
    }
}
