//! The catalog's errors, in Iceberg's format.

use axum::response::Response;
use hyper::StatusCode;
use hyper::header::{ALLOW, HeaderValue, RETRY_AFTER};
use serde_json::json;

use crate::http::authentication::Rejection;
use crate::http::response::respond_json;

/// A failed request.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) status: u16,
    /// The name of Java's exception.
    pub(super) kind: &'static str,
    pub(super) message: String,
}

impl Failure {
    pub(super) fn new(status: u16, message: impl Into<String>) -> Self {
        let kind = match status {
            400 => "BadRequestException",
            401 => "NotAuthorizedException",
            403 => "ForbiddenException",
            404 => "NotFoundException",
            405 => "UnsupportedOperationException",
            429 => "TooManyRequestsException",
            503 => "ServiceUnavailableException",
            _ => "ServiceFailureException",
        };
        Self { status, kind, message: message.into() }
    }

    pub(super) fn respond(&self) -> Response {
        let body = json!({ "error": { "message": self.message, "type": self.kind, "code": self.status } });
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = respond_json(status, &body);
        response.headers_mut().extend(match self.status {
            405 => Some((ALLOW, HeaderValue::from_static("GET, HEAD"))),
            503 => Some((RETRY_AFTER, HeaderValue::from_static("1"))),
            _ => None,
        });
        response
    }
}

impl From<Rejection> for Failure {
    fn from(rejection: Rejection) -> Self {
        Self::new(rejection.status(), rejection.to_string())
    }
}
