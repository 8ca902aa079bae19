//! Sends one request to an identity provider. Redirects are not followed, so credentials reach only the given URL.

use std::io;

use ureq::http::Request;

use crate::address::Address;
use crate::deadline::Deadline;
use crate::http_stream::HttpStream;
use crate::tls::Tls;
use crate::{http_transport, https};

/// A request to an endpoint of an identity provider.
pub struct OAuthRequest<'a> {
    /// An `http://` or `https://` URL.
    pub url: &'a str,
    /// The value of the `Authorization` header.
    pub authorization: Option<&'a str>,
    /// The URL-encoded body of a POST. Without it, the request is a GET.
    pub form: Option<&'a str>,
    /// The maximum size of the response's body.
    pub response_bytes_max: u64,
    /// The setting that an error about the provider's certificate names.
    pub ca_setting: &'a str,
}

impl OAuthRequest<'_> {
    /// Returns the status and the body, or a cause without credentials. `roots` is the path of a PEM file of trusted
    /// CAs; without it, the system's CAs are used.
    pub fn send(&self, roots: Option<&str>, deadline: Deadline) -> Result<(u16, Vec<u8>), String> {
        let (url, address) = https::parse(self.url).ok_or("its URL is invalid")?;
        let setting = |names: &[&str]| roots.filter(|_| names.contains(&"ssl.truststore.location"));
        let tls =
            https::is_https(&url).then(|| Tls::from_settings(&setting, &chronik_tls::Source::file, true));
        self.exchange(&address, tls.transpose().map_err(|error| error.to_string())?.as_ref(), deadline)
    }

    pub(super) fn exchange(
        &self,
        address: &Address,
        tls: Option<&Tls>,
        deadline: Deadline,
    ) -> Result<(u16, Vec<u8>), String> {
        let stream = HttpStream::open(address, tls, deadline).map_err(|error| error.cause())?;
        let agent = http_transport::agent(stream, deadline);
        let mut request =
            Request::get(self.url).header("Accept", "application/json").header("Connection", "close");
        if let Some(authorization) = self.authorization {
            request = request.header("Authorization", authorization);
        }
        let sent = match self.form {
            Some(form) => {
                let request =
                    request.method("POST").header("Content-Type", "application/x-www-form-urlencoded");
                request.body(form).map(|request| agent.run(request))
            }
            None => request.body(()).map(|request| agent.run(request)),
        };
        let mut response = sent.map_err(|error| error.to_string())?.map_err(|error| self.describe(error))?;
        let body = response.body_mut().with_config().limit(self.response_bytes_max).read_to_vec();
        Ok((response.status().as_u16(), body.map_err(|error| self.describe(error))?))
    }

    fn describe(&self, error: ureq::Error) -> String {
        let ureq::Error::Io(error) = error else {
            return "its response is not valid HTTP, or is too long".to_owned();
        };
        if matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock) {
            "it has not responded in time".to_owned()
        } else if let Some(rustls::Error::InvalidCertificate(_)) =
            error.get_ref().and_then(|it| it.downcast_ref())
        {
            format!("{error}; its CA belongs in {}", self.ca_setting)
        } else {
            error.to_string()
        }
    }
}
