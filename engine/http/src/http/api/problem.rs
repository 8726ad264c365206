//! API error responses.

use hyper::StatusCode;
use millrace_console::answers::{Failed, Problem as ProblemBody};
use millrace_model::ErrorCode;
use millrace_net::http::Reply;
use millrace_replication::Refusal;

use super::json_with;

/// An API error: an HTTP status, a Kafka error name and a human-readable message.
#[derive(Debug)]
pub(in crate::http) struct Problem {
    status: StatusCode,
    told: ProblemBody,
}

impl Problem {
    pub(super) fn new(status: StatusCode, code: ErrorCode, message: impl Into<String>) -> Self {
        let again = [
            StatusCode::SERVICE_UNAVAILABLE,
            StatusCode::TOO_MANY_REQUESTS,
        ];
        Self {
            status,
            told: ProblemBody {
                code: code.name(),
                message: message.into(),
                hint: hint(code),
                again: again.contains(&status),
            },
        }
    }

    /// Creates the error for a malformed request.
    pub(super) fn query(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, ErrorCode::InvalidRequest, message)
    }

    /// Creates the error for a resource that has changed since the client read it.
    pub(super) fn changed(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, ErrorCode::InvalidRequest, message)
    }

    pub(super) fn not_served(method: &str, path: &[&str]) -> Self {
        let is_known = matches!(
            path,
            ["session"
                | "query"
                | "cluster"
                | "topics"
                | "groups"
                | "group"
                | "access"
                | "changes"
                | "latency"
                | "slow"
                | "cores"
                | "connections"]
                | ["group", "reset"]
                | ["topics", _]
                | [
                    "topics",
                    _,
                    "partitions" | "records" | "search" | "follow" | "timeline"
                ]
                | ["topics", _, "records", _, _]
                | ["topics", _, "records", _, _, "value"]
        );
        let path = path.join("/");
        match is_known {
            true => Self::new(
                StatusCode::METHOD_NOT_ALLOWED,
                ErrorCode::InvalidRequest,
                format!("`{path}` does not support {method}"),
            ),
            false => Self::new(
                StatusCode::NOT_FOUND,
                ErrorCode::InvalidRequest,
                format!("the API has no `{path}`"),
            ),
        }
    }

    pub(super) fn hinting(mut self, hint: &'static str) -> Self {
        self.told.hint = Some(hint);
        self
    }

    pub(super) const fn told(&self) -> &ProblemBody {
        &self.told
    }

    pub(in crate::http) const fn status(&self) -> StatusCode {
        self.status
    }

    /// Formats the error as plain text.
    pub(in crate::http) fn text(&self) -> String {
        let hint = self.told.hint.map(|hint| format!("; {hint}"));
        format!("{}{}\n", self.told.message, hint.unwrap_or_default())
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        Self::new(status(refusal.code), refusal.code, refusal.message)
    }
}

impl From<Problem> for Reply {
    fn from(problem: Problem) -> Self {
        let reply = json_with(
            problem.status,
            &Failed {
                error: problem.told,
            },
        );
        match problem.status {
            // A scheme other than `Basic` keeps the browser from showing its own password dialog.
            StatusCode::UNAUTHORIZED => reply.with("www-authenticate", "Session"),
            _ => reply,
        }
    }
}

fn status(code: ErrorCode) -> StatusCode {
    match code {
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::UnknownTopicId
        | ErrorCode::GroupIdNotFound
        | ErrorCode::OffsetOutOfRange => StatusCode::NOT_FOUND,
        ErrorCode::TopicAlreadyExists | ErrorCode::NonEmptyGroup => StatusCode::CONFLICT,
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
