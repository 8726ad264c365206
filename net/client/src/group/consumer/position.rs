//! Where a member is in its partitions, and sending it elsewhere.

use millrace_model::{ErrorCode, Offset, PartitionId};
use millrace_wire::OffsetSpec;

use super::GroupConsumer;
use crate::ClientError;
use crate::group::{GroupPartition, PartitionLag};

impl GroupConsumer {
    /// What this member reads at present.
    pub fn assignment(&self) -> impl Iterator<Item = &GroupPartition> {
        self.reader.slots().map(|slot| &slot.partition)
    }

    /// The offset that comes next, by partition.
    pub fn positions(&self) -> impl Iterator<Item = (&GroupPartition, Offset)> {
        self.reader
            .slots()
            .map(|slot| (&slot.partition, slot.position))
    }

    /// The offset that comes next in this partition, if this member reads it.
    #[must_use]
    pub fn position(&self, topic: &str, partition: PartitionId) -> Option<Offset> {
        let is_it = |of: &GroupPartition| &*of.topic == topic && of.log.partition == partition;
        let mut positions = self.positions();
        positions
            .find(|(of, _)| is_it(of))
            .map(|(_, position)| position)
    }

    /// Goes on there in a partition that this member reads. The next commit says so, too. One that is paused is no longer.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION` for one that it does not read at present. An offset that does not exist is an error of
    /// [`GroupConsumer::next`], or is reset.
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

    /// Hands out nothing of a partition until it is resumed. It stays this member's while records are asked for, of which
    /// there may be none; who gets it next knows nothing of the pause.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION` for one that this member does not read at present.
    pub fn pause(&mut self, topic: &str, partition: PartitionId) -> Result<(), ClientError> {
        let number = self.number_of(topic, partition)?;
        self.reader.pause(number);
        Ok(())
    }

    /// Goes on with a partition that is paused, where it was.
    ///
    /// # Errors
    /// As for [`GroupConsumer::pause`].
    pub fn resume(&mut self, topic: &str, partition: PartitionId) -> Result<(), ClientError> {
        let number = self.number_of(topic, partition)?;
        self.reader.resume(number);
        Ok(())
    }

    fn number_of(&mut self, topic: &str, partition: PartitionId) -> Result<usize, ClientError> {
        self.reader.mark_processed();
        self.reader.number_of(topic, partition).ok_or_else(|| {
            ClientError::refused(
                ErrorCode::UnknownTopicOrPartition,
                format!("this member does not read partition {partition} of {topic}"),
            )
        })
    }

    /// How far this member is behind, by partition. Asks the broker for the present ends.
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
