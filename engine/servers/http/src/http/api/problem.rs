//! API error responses.

use hyper::StatusCode;
use millrace_console::responses::{ErrorResponse, Problem as ProblemBody};
use millrace_model::ErrorCode;
use millrace_net::http::Reply;
use millrace_replication::Rejection;

use super::json_with;

/// An API error: an HTTP status, a Kafka error name and a human-readable message.
#[derive(Debug)]
pub(in crate::http) struct Problem {
    status: StatusCode,
    body: ProblemBody,
    /// Replaces the default `WWW-Authenticate` header of a 401 response.
    challenge: Option<&'static str>,
}

impl Problem {
    pub(in crate::http) fn new(
        status: StatusCode,
        code: ErrorCode,
        message: impl Into<String>,
    ) -> Self {
        let retriable_statuses = [
            StatusCode::SERVICE_UNAVAILABLE,
            StatusCode::TOO_MANY_REQUESTS,
        ];
        Self {
            status,
            challenge: None,
            body: ProblemBody {
                code: code.name(),
                message: message.into(),
                hint: hint(code),
                again: retriable_statuses.contains(&status),
            },
        }
    }

    /// Creates the error for a malformed request.
    pub(in crate::http) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, ErrorCode::InvalidRequest, message)
    }

    /// Creates the error for a resource that has changed since the client read it.
    pub(super) fn conflict(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, ErrorCode::InvalidRequest, message)
    }

    pub(in crate::http) fn with_hint(mut self, hint: &'static str) -> Self {
        self.body.hint = Some(hint);
        self
    }

    pub(in crate::http) fn with_challenge(mut self, challenge: &'static str) -> Self {
        self.challenge = Some(challenge);
        self
    }

    pub(super) const fn body(&self) -> &ProblemBody {
        &self.body
    }

    pub(super) const fn status(&self) -> StatusCode {
        self.status
    }

    /// Builds a plain text response.
    pub(in crate::http) fn as_text(&self) -> Reply {
        let hint = self.body.hint.map(|hint| format!("; {hint}"));
        let text = format!("{}{}\n", self.body.message, hint.unwrap_or_default());
        let reply = Reply::text(self.status, text);
        match self.challenge {
            Some(challenge) => reply.with("www-authenticate", challenge),
            None => reply,
        }
    }
}

impl From<Rejection> for Problem {
    fn from(rejection: Rejection) -> Self {
        Self::new(status(rejection.code), rejection.code, rejection.message)
    }
}

impl From<Problem> for Reply {
    fn from(problem: Problem) -> Self {
        let reply = json_with(
            problem.status,
            &ErrorResponse {
                error: problem.body,
            },
        );
        match problem.status {
            // A scheme other than `Basic` keeps the browser from showing its own password dialog.
            StatusCode::UNAUTHORIZED => {
                reply.with("www-authenticate", problem.challenge.unwrap_or("Session"))
            }
            _ => reply,
        }
    }
}

fn status(code: ErrorCode) -> StatusCode {
    match code {
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::UnknownTopicId
        | ErrorCode::ResourceNotFound
        | ErrorCode::GroupIdNotFound
        | ErrorCode::OffsetOutOfRange => StatusCode::NOT_FOUND,
        ErrorCode::TopicAlreadyExists | ErrorCode::DuplicateResource | ErrorCode::NonEmptyGroup => {
            StatusCode::CONFLICT
        }
        ErrorCode::TopicAuthorizationFailed
        | ErrorCode::GroupAuthorizationFailed
        | ErrorCode::ClusterAuthorizationFailed => StatusCode::FORBIDDEN,
        // The responsible broker runs a different release and has its own console.
        ErrorCode::UnsupportedVersion => StatusCode::MISDIRECTED_REQUEST,
        ErrorCode::ThrottlingQuotaExceeded => StatusCode::TOO_MANY_REQUESTS,
        ErrorCode::UnknownServerError | ErrorCode::KafkaStorageError => {
            StatusCode::INTERNAL_SERVER_ERROR
        }
        code if code.is_retriable() => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::BAD_REQUEST,
    }
}

/// Returns advice for the user on how to resolve an error.
const fn hint(code: ErrorCode) -> Option<&'static str> {
    match code {
        ErrorCode::TopicAlreadyExists => Some("choose another name, or alter that topic"),
        ErrorCode::NonEmptyGroup => Some("stop the members of the group first"),
        ErrorCode::TopicAuthorizationFailed
        | ErrorCode::GroupAuthorizationFailed
        | ErrorCode::ClusterAuthorizationFailed => {
            Some("an administrator can allow it: `millctl acl add`")
        }
        ErrorCode::OffsetOutOfRange => {
            Some("the records were removed by retention or have not been written yet")
        }
        _ => None,
    }
}
