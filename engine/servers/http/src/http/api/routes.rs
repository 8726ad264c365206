//! The routing table of the API.

use hyper::StatusCode;
use millrace_model::ErrorCode;

use super::ROOT;
use super::problem::Problem;

/// A handler of the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Endpoint {
    Session,
    LogIn,
    LogOut,
    Query,
    Doctor,
    Cluster,
    Access,
    CreateUser,
    ChangePassword,
    DeleteUser,
    AddAcl,
    RemoveAcl,
    Transactions,
    Connectors,
    Mirrors,
    Mirror,
    Disks,
    Settings,
    Changes,
    Topics,
    CreateTopic,
    Topic,
    AlterTopic,
    DeleteTopic,
    Partitions,
    Records,
    Produce,
    Record,
    Value,
    Timeline,
    Search,
    Follow,
    Groups,
    Group,
    DeleteGroup,
    ResetGroup,
    Queues,
    Queue,
    ResetQueue,
    DeadLetters,
    Redrive,
    Delays,
    StoredTopics,
    RestoreTopic,
    RestoreCluster,
    Restore,
    Latency,
    History,
    Lag,
    Slow,
    Connections,
    Cores,
}

/// The method, path and handler of each route. A segment in braces matches any text.
const ROUTES: &[(&str, &str, Endpoint)] = &[
    ("GET", "session", Endpoint::Session),
    ("POST", "session", Endpoint::LogIn),
    ("DELETE", "session", Endpoint::LogOut),
    ("GET", "query", Endpoint::Query),
    ("GET", "doctor", Endpoint::Doctor),
    ("GET", "cluster", Endpoint::Cluster),
    ("GET", "access", Endpoint::Access),
    ("POST", "users", Endpoint::CreateUser),
    ("PATCH", "users", Endpoint::ChangePassword),
    ("DELETE", "users", Endpoint::DeleteUser),
    ("POST", "acls", Endpoint::AddAcl),
    ("DELETE", "acls", Endpoint::RemoveAcl),
    ("GET", "transactions", Endpoint::Transactions),
    ("GET", "connectors", Endpoint::Connectors),
    ("GET", "mirrors", Endpoint::Mirrors),
    ("GET", "mirror", Endpoint::Mirror),
    ("GET", "disks", Endpoint::Disks),
    ("GET", "settings", Endpoint::Settings),
    ("GET", "changes", Endpoint::Changes),
    ("GET", "topics", Endpoint::Topics),
    ("POST", "topics", Endpoint::CreateTopic),
    ("GET", "topics/{topic}", Endpoint::Topic),
    ("PATCH", "topics/{topic}", Endpoint::AlterTopic),
    ("DELETE", "topics/{topic}", Endpoint::DeleteTopic),
    ("GET", "topics/{topic}/partitions", Endpoint::Partitions),
    ("GET", "topics/{topic}/records", Endpoint::Records),
    ("POST", "topics/{topic}/records", Endpoint::Produce),
    (
        "GET",
        "topics/{topic}/records/{partition}/{offset}",
        Endpoint::Record,
    ),
    (
        "GET",
        "topics/{topic}/records/{partition}/{offset}/value",
        Endpoint::Value,
    ),
    ("GET", "topics/{topic}/timeline", Endpoint::Timeline),
    ("GET", "topics/{topic}/search", Endpoint::Search),
    ("GET", "topics/{topic}/follow", Endpoint::Follow),
    ("GET", "groups", Endpoint::Groups),
    ("GET", "group", Endpoint::Group),
    ("DELETE", "group", Endpoint::DeleteGroup),
    ("POST", "group/reset", Endpoint::ResetGroup),
    ("GET", "queues", Endpoint::Queues),
    ("GET", "queue", Endpoint::Queue),
    ("POST", "queue/reset", Endpoint::ResetQueue),
    ("GET", "queue/dead-letters", Endpoint::DeadLetters),
    ("POST", "queue/redrive", Endpoint::Redrive),
    ("GET", "delays", Endpoint::Delays),
    ("GET", "storage/topics", Endpoint::StoredTopics),
    ("POST", "storage/restore-topic", Endpoint::RestoreTopic),
    ("POST", "storage/restore-cluster", Endpoint::RestoreCluster),
    ("GET", "storage/restore", Endpoint::Restore),
    ("GET", "latency", Endpoint::Latency),
    ("GET", "history", Endpoint::History),
    ("GET", "history/lag", Endpoint::Lag),
    ("GET", "slow", Endpoint::Slow),
    ("GET", "connections", Endpoint::Connections),
    ("GET", "cores", Endpoint::Cores),
];

impl Endpoint {
    /// Returns the handler of a request.
    ///
    /// # Errors
    /// The path is unknown, or does not support the method.
    pub(super) fn resolve(method: &str, path: &[String]) -> Result<Self, Problem> {
        let at_path = || {
            ROUTES
                .iter()
                .filter(|(_, pattern, _)| matches(pattern, path))
        };
        if let Some((.., endpoint)) = at_path().find(|(pattern, ..)| *pattern == method) {
            return Ok(*endpoint);
        }
        let path = path.join("/");
        let (status, message) = match at_path().next() {
            Some(_) => (
                StatusCode::METHOD_NOT_ALLOWED,
                format!("`{path}` does not support {method}"),
            ),
            None => (StatusCode::NOT_FOUND, format!("the API has no `{path}`")),
        };
        Err(Problem::new(status, ErrorCode::InvalidRequest, message))
    }

    /// Returns whether the handler serves clients that have not logged in.
    pub(super) const fn is_public(self) -> bool {
        matches!(
            self,
            Self::Session | Self::LogIn | Self::LogOut | Self::Query
        )
    }
}

/// Returns the method and full path of each route.
pub(in crate::http) fn routes() -> impl Iterator<Item = String> {
    let routes = ROUTES.iter();
    routes.map(|(method, path, _)| format!("{method} {ROOT}{path}"))
}

fn matches(pattern: &str, path: &[String]) -> bool {
    let mut pairs = pattern.split('/').zip(path);
    pattern.split('/').count() == path.len()
        && pairs.all(|(expected, segment)| expected.starts_with('{') || expected == segment)
}
