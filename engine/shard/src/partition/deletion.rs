//! DeleteRecords with Kafka's semantics, for both protocols.

use std::rc::Rc;

use millrace_macros::boxed;
use millrace_model::{ErrorCode, Offset};
use millrace_replication::Rejection;

use super::Partition;

impl Partition {
    /// Deletes the records before `before`, which defaults to the high watermark. Returns the new
    /// log start offset.
    ///
    /// # Errors
    /// This broker is not the leader, the topic is compact-only, the offset is above the high
    /// watermark, the log is read-only, or the disk failed.
    #[boxed]
    pub async fn delete_before(
        self: &Rc<Self>,
        before: Option<Offset>,
    ) -> Result<Offset, Rejection> {
        self.check_leader()?;
        if !self.log.settings().cleanup_policy.deletes() {
            let name = self.name();
            let message =
                format!("records of {name} cannot be deleted: its cleanup.policy is compact");
            return Err(Rejection::new(ErrorCode::PolicyViolation, message));
        }
        let high_watermark = self.high_watermark();
        let to = before.unwrap_or(high_watermark);
        if to > high_watermark {
            let message = format!("offset {to} is above the high watermark {high_watermark}");
            return Err(Rejection::new(ErrorCode::OffsetOutOfRange, message));
        }
        self.delays().cursor_released(to).await?;
        let from = self.log.log_start();
        let log_start = self.writer().set_log_start(to).await;
        let log_start = log_start.map_err(|error| self.rejection(error.code(), error))?;
        if log_start > from {
            millrace_log::info!(
                partition = self.name(),
                from = from.0,
                to = log_start.0 - 1,
                records = log_start.0 - from.0,
                why = "requested by a client",
                "records removed"
            );
        }
        Ok(log_start)
    }
}
