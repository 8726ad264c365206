//! Requests from a shard to outside services.

pub use millrace_outbound::{HttpClient, RequestError, redacted};

/// Runs requests on their own thread, for which a shutdown does not wait.
///
/// # Errors
/// The thread cannot be started, or `work` has panicked.
pub async fn detached<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, RequestError> {
    let result = millrace_runtime::detached(work).await;
    result.map_err(|error| RequestError::Transport(error.to_string()))
}
