//! Seek, pause and resume.
//!
//! A fetcher only reads forward, so these operations stop it, discard its frames and start a new
//! one. A paused partition uses no buffer space; on resume the broker resends the discarded
//! records.

use millrace_model::{ErrorCode, PartitionId};
use millrace_wire::OffsetSpec;

use super::Consumer;
use crate::ClientError;

impl Consumer {
    /// Moves a partition's position. The end offset for [`Consumer::next_before_end`] becomes the
    /// partition's current end.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE` unless a reset policy is set, `UNKNOWN_TOPIC_OR_PARTITION` if this
    /// consumer does not read the partition, and any error from opening the stream. The partition
    /// then yields no records until the next seek.
    pub async fn seek(
        &mut self,
        partition: PartitionId,
        to: OffsetSpec,
    ) -> Result<(), ClientError> {
        let index = self.index_by_id(partition)?;
        if self.partitions[index].paused {
            let found = self.client.start_at(self.partitions[index].log, to);
            self.partitions[index].position = found.await?;
            return Ok(());
        }
        self.restart(index, to).await
    }

    /// Stops returning records from these partitions until they are resumed.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION` if this consumer does not read one of them.
    pub fn pause(&mut self, partitions: &[PartitionId]) -> Result<(), ClientError> {
        for partition in partitions {
            let index = self.index_by_id(*partition)?;
            if !self.partitions[index].paused {
                self.stop(index);
                self.partitions[index].paused = true;
            }
        }
        Ok(())
    }

    /// Resumes paused partitions at their positions.
    ///
    /// # Errors
    /// Same as [`Consumer::seek`].
    pub async fn resume(&mut self, partitions: &[PartitionId]) -> Result<(), ClientError> {
        for partition in partitions {
            let index = self.index_by_id(*partition)?;
            if self.partitions[index].paused {
                let position = self.partitions[index].position;
                self.partitions[index].paused = false;
                self.restart(index, OffsetSpec::At(position)).await?;
            }
        }
        Ok(())
    }

    /// Returns the paused partitions.
    pub fn paused(&self) -> impl Iterator<Item = PartitionId> {
        let paused = self.partitions.iter().filter(|partition| partition.paused);
        paused.map(|partition| partition.log.partition)
    }

    async fn restart(&mut self, index: usize, from: OffsetSpec) -> Result<(), ClientError> {
        self.stop(index);
        let partition = &mut self.partitions[index];
        (partition.open, partition.failed, partition.is_added) = (false, false, false);
        let number = self.start_fetcher(index, from);
        while !self.partitions[index].open {
            let (source_index, item) = self.feed.receive_status().await;
            match self.handle(source_index, item) {
                Err(error) if source_index == number => return Err(error),
                // Another partition failed. Report that when records are next requested.
                Err(error) => self.failures.push_back(error),
                Ok(()) => {}
            }
        }
        Ok(())
    }

    /// Stops a partition's fetcher and discards its buffered frames.
    fn stop(&mut self, index: usize) {
        if let Some((number, _stop)) = self.partitions[index].fetcher.take() {
            self.fetchers.remove(&number);
            self.feed.forget(number);
        }
        if self
            .current
            .as_ref()
            .is_some_and(|current| current.partition == index)
        {
            self.current = None;
        }
    }

    fn index_by_id(&self, partition: PartitionId) -> Result<usize, ClientError> {
        let index = self
            .partitions
            .binary_search_by_key(&partition, |it| it.log.partition);
        index.map_err(|_| {
            ClientError::rejected(
                ErrorCode::UnknownTopicOrPartition,
                format!(
                    "this consumer does not read partition {partition} of {}",
                    self.topic.name
                ),
            )
        })
    }
}
