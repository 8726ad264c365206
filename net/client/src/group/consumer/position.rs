//! A group member's positions, lag, seek, pause and resume.

use millrace_model::{ErrorCode, Offset, PartitionId};
use millrace_wire::OffsetSpec;

use super::GroupConsumer;
use crate::ClientError;
use crate::group::{GroupPartition, PartitionLag};

impl GroupConsumer {
    /// Returns the currently assigned partitions.
    pub fn assignment(&self) -> impl Iterator<Item = &GroupPartition> {
        self.reader.slots().map(|slot| &slot.partition)
    }

    /// Returns the next offset to be read in each partition.
    pub fn positions(&self) -> impl Iterator<Item = (&GroupPartition, Offset)> {
        self.reader
            .slots()
            .map(|slot| (&slot.partition, slot.position))
    }

    /// Returns the next offset to be read in a partition, or `None` if it is not assigned.
    #[must_use]
    pub fn position(&self, topic: &str, partition: PartitionId) -> Option<Offset> {
        let is_requested = |assigned: &GroupPartition| {
            &*assigned.topic == topic && assigned.log.partition == partition
        };
        let mut positions = self.positions();
        positions
            .find(|(assigned, _)| is_requested(assigned))
            .map(|(_, position)| position)
    }

    /// Moves the position of an assigned partition, and resumes it if paused. The next commit
    /// includes the new position.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION` if the partition is not assigned. An out-of-range offset is
    /// reset, or reported by [`GroupConsumer::next`].
    pub fn seek(
        &mut self,
        topic: &str,
        partition: PartitionId,
        to: OffsetSpec,
    ) -> Result<(), ClientError> {
        let number = self.number_of(topic, partition)?;
        self.reader.seek(number, to);
        Ok(())
    }

    /// Stops returning records from a partition until it is resumed.
    ///
    /// The member keeps the partition as long as the application keeps requesting records, even if
    /// none arrive. The pause does not carry over to the partition's next owner.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION` if the partition is not assigned.
    pub fn pause(&mut self, topic: &str, partition: PartitionId) -> Result<(), ClientError> {
        let number = self.number_of(topic, partition)?;
        self.reader.pause(number);
        Ok(())
    }

    /// Resumes a paused partition at its position.
    ///
    /// # Errors
    /// Same as [`GroupConsumer::pause`].
    pub fn resume(&mut self, topic: &str, partition: PartitionId) -> Result<(), ClientError> {
        let number = self.number_of(topic, partition)?;
        self.reader.resume(number);
        Ok(())
    }

    fn number_of(&mut self, topic: &str, partition: PartitionId) -> Result<usize, ClientError> {
        self.reader.mark_processed();
        self.reader.number_of(topic, partition).ok_or_else(|| {
            ClientError::rejected(
                ErrorCode::UnknownTopicOrPartition,
                format!("this member does not read partition {partition} of {topic}"),
            )
        })
    }

    /// Returns the lag of each assigned partition. Queries the leaders for the current high
    /// watermarks.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn lag(&self) -> Result<Vec<PartitionLag>, ClientError> {
        let mut lags = Vec::new();
        for slot in self.reader.slots() {
            let state = self.client.describe_partition(slot.partition.log).await?;
            lags.push(PartitionLag {
                partition: slot.partition.clone(),
                position: slot.position,
                committed: slot.committed,
                high_watermark: state.high_watermark,
            });
        }
        Ok(lags)
    }
}
