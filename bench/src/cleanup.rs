//! Deletes the topics or groups of a run.

use std::time::Duration;

use crate::BenchError;

/// Timeouts in a row after which the cluster is considered unavailable.
const MAX_TIMEOUTS: usize = 3;

/// Deletes each name, and continues after a failure unless the cluster is unavailable. Returns the
/// names that remain, with the first error.
pub(crate) async fn delete_each<N: Clone, F: Future<Output = Result<(), BenchError>>>(
    names: Vec<N>,
    timeout: Duration,
    delete: impl Fn(N) -> F,
) -> Result<(), (Vec<N>, BenchError)> {
    let (mut undeleted, mut first, mut timeouts) = (Vec::new(), None, 0);
    for name in names {
        if timeouts < MAX_TIMEOUTS {
            let response = tokio::time::timeout(timeout, delete(name.clone())).await;
            timeouts = if response.is_err() { timeouts + 1 } else { 0 };
            match response.unwrap_or(Err(BenchError::TimedOut("a deletion timed out"))) {
                Ok(()) => continue,
                Err(error) => first = first.or(Some(error)),
            }
        }
        undeleted.push(name);
    }
    first.map_or(Ok(()), |error| Err((undeleted, error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failure_does_not_skip_later_names() {
        let delete = |name| async move {
            match name {
                2 => Ok(()),
                _ => Err(BenchError::TimedOut("refused")),
            }
        };
        let result = delete_each(vec![1, 2, 3], Duration::from_secs(60), delete).await;
        assert_eq!(result.map_err(|(undeleted, _)| undeleted), Err(vec![1, 3]));
    }
}
