//! Reading on elsewhere, and not for a while.
//!
//! A partition's task reads in one direction, so it ends, with all that it has fetched, and another one begins. What a
//! pause costs is that the broker sends again what had come and was not handed out; while it lasts, nothing is held.

use std::sync::Arc;

use millrace_model::{ErrorCode, PartitionId};
use millrace_wire::OffsetSpec;
use tokio::sync::Semaphore;

use super::Consumer;
use crate::ClientError;

impl Consumer {
    /// Goes on there in a partition. The end that [`Consumer::next_before_end`] stops at is the present one.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE` unless it is to be reset, `UNKNOWN_TOPIC_OR_PARTITION` for one that this consumer does
    /// not read, and what opening the stream gives. Then nothing comes of the partition until the next call.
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

    /// Hands out nothing of these partitions until they are resumed.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION` for one that this consumer does not read.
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

    /// Goes on with partitions that are paused, where they were.
    ///
    /// # Errors
    /// Those of [`Consumer::seek`].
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

    /// The partitions that are paused.
    pub fn paused(&self) -> impl Iterator<Item = PartitionId> {
        let paused = self.partitions.iter().filter(|partition| partition.paused);
        paused.map(|partition| partition.log.partition)
    }

    async fn restart(&mut self, index: usize, from: OffsetSpec) -> Result<(), ClientError> {
        self.stop(index);
        let partition = &mut self.partitions[index];
        (partition.open, partition.failed) = (false, false);
        self.spawn_fetcher(index, from);
        let number = self.partitions[index].number;
        while !self.partitions[index].open {
            let (of, item) = self.receive().await?;
            match self.keep((of, item)) {
                Err(error) if of == number => return Err(error),
                // Another partition's, which is told when records are asked for.
                Err(error) => self.failures.push_back(error),
                Ok(()) => {}
            }
        }
        Ok(())
    }

    /// Ends a partition's task, and forgets what it has fetched.
    fn stop(&mut self, index: usize) {
        let partitions = self.partitions.len();
        let partition = &mut self.partitions[index];
        partition.stop.close();
        partition.stop = Arc::new(Semaphore::new(0));
        partition.number += partitions;
        self.parked.retain(|(of, _)| *of != index);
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
        let index = partitions.position(|one| one.log.partition == partition);
        index.ok_or_else(|| {
            ClientError::refused(
                ErrorCode::UnknownTopicOrPartition,
                format!(
                    "this consumer does not read partition {partition} of {}",
                    self.topic.name
                ),
            )
        })
    }
}
