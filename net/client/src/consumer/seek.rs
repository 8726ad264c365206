//! Seek, pause and resume.
//!
//! A fetcher only reads forward, so these operations stop it, discard its frames and start a new
//! one. A paused partition uses no buffer space; on resume the broker resends the discarded
//! records.

use std::sync::Arc;

use millrace_model::{ErrorCode, PartitionId};
use millrace_wire::OffsetSpec;
use tokio::sync::Semaphore;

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
        let number = self.spawn_fetcher(index, from);
        while !self.partitions[index].open {
            let (source_index, item) = self.receive().await?;
            match self.park(source_index, item) {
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
        let partition = &mut self.partitions[index];
        partition.stop.close();
        partition.stop = Arc::new(Semaphore::new(0));
        if let Some(number) = partition.fetcher.take() {
            self.fetchers.remove(&number);
        }
        self.parked
            .retain(|(parked_index, _)| *parked_index != index);
        if self
            .current
            .as_ref()
            .is_some_and(|current| current.partition == index)
        {
            self.current = None;
        }
    }

    fn index_by_id(&self, partition: PartitionId) -> Result<usize, ClientError> {
        let mut partitions = self.partitions.iter();
        let index = partitions.position(|state| state.log.partition == partition);
        index.ok_or_else(|| {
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
