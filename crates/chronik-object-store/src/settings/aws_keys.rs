//! The access keys of an AWS profile. They are read for every request, because tools replace temporary keys in the file.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use parking_lot::Mutex;

use super::aws_profile::{self, Properties};
use crate::variables::Variables;

/// Gives the library a profile's current keys.
pub(crate) struct ProfileKeys {
    /// The variables that locate the files.
    variables: Variables,
    name: String,
    last: Mutex<Arc<AwsCredential>>,
}

impl ProfileKeys {
    /// `None` if the profile has no usable keys.
    pub(super) fn new(variables: &Variables, name: &str, profile: &Properties) -> Option<Arc<Self>> {
        let last = Mutex::new(keys_of(profile)?);
        Some(Arc::new(Self { variables: variables.clone(), name: name.to_owned(), last }))
    }

    /// Names the keys in a remedy.
    pub(crate) fn describe(&self) -> String {
        let file = self.variables.get("AWS_SHARED_CREDENTIALS_FILE").unwrap_or("~/.aws/credentials");
        format!("the keys of the AWS profile '{}' in {file}", self.name.escape_debug())
    }

    /// The last keys serve while the file is being replaced.
    fn current(&self) -> Arc<AwsCredential> {
        let profile = aws_profile::read(&self.variables, &self.name).ok().flatten();
        let mut last = self.last.lock();
        if let Some(keys) = profile.as_ref().and_then(keys_of) {
            *last = keys;
        }
        Arc::clone(&last)
    }
}

fn keys_of(profile: &Properties) -> Option<Arc<AwsCredential>> {
    let keys = AwsCredential {
        key_id: profile.get("aws_access_key_id")?.clone(),
        secret_key: profile.get("aws_secret_access_key")?.clone(),
        token: profile.get("aws_session_token").cloned(),
    };
    // These become part of a header, and the library panics on other characters.
    let is_printable = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
    let is_usable = is_printable(&keys.key_id) && keys.token.as_deref().is_none_or(is_printable);
    is_usable.then(|| Arc::new(keys))
}

impl fmt::Debug for ProfileKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe())
    }
}

impl CredentialProvider for ProfileKeys {
    type Credential = AwsCredential;

    fn get_credential<'own, 'future>(
        &'own self,
    ) -> Pin<Box<dyn Future<Output = object_store::Result<Arc<AwsCredential>>> + Send + 'future>>
    where
        'own: 'future,
        Self: 'future,
    {
        Box::pin(std::future::ready(Ok(self.current())))
    }
}
