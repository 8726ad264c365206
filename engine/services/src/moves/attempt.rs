//! The move of one partition to one directory.
//!
//! **Invariant:** copies are removed only while the partition is referenced, so it cannot be deleted
//! and placed again meanwhile.

use std::fmt::Display;
use std::future::pending;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_config::data_dir::DirectoryIndex;
use millrace_model::LogId;
use millrace_runtime::sleep;
use millrace_shard::budget::Permit;
use millrace_shard::clock;
use millrace_shard::partition::{Directory, Partition};
use millrace_shard::shard::Shard;
use millrace_storage::disk::ShardDisk;
use millrace_storage::{CopiedMove, LogMove};

use super::{Moves, throttle};

/// Writes are paused once no more than this remains to be copied.
const FINAL_COPY_BYTES: u64 = 4 << 20;

/// A slow target may delay the partition's writes for this long.
const FINAL_COPY_TIMEOUT: Duration = Duration::from_secs(10);

/// The delay between rounds of copying. A round copies nothing while its log is being truncated.
const ROUND_DELAY: Duration = Duration::from_millis(1);

/// A move requires this much spare space in the target and in the metadata directory.
const RESERVED_BYTES: u64 = 16 << 20;

/// The reason why a partition has not reached the target.
pub(super) enum Interruption {
    Retargeted,
    Failed(String),
}

fn failed(reason: impl Display) -> Interruption {
    Interruption::Failed(reason.to_string())
}

pub(super) struct Attempt<'a> {
    shard: &'a Rc<Shard>,
    log: LogId,
    target: &'a Rc<Directory>,
    /// The partition and its companions, once they are open.
    partitions: Vec<Rc<Partition>>,
    permit: Option<Permit>,
}

impl<'a> Attempt<'a> {
    pub(super) fn new(shard: &'a Rc<Shard>, log: LogId, target: DirectoryIndex) -> Self {
        let target = shard.directories().at(target);
        Self {
            shard,
            log,
            target,
            partitions: Vec::new(),
            permit: None,
        }
    }

    pub(super) async fn run(mut self) -> Result<(), Interruption> {
        if self.source().is_none() {
            self.shard
                .directories()
                .place(self.log)
                .await
                .map_err(|it| failed(it.message))?;
        }
        if self.source().is_some_and(|it| Rc::ptr_eq(it, self.target)) {
            return Ok(());
        }
        self.acquire_permit().await?;
        // Boxed after the wait, so that a queued move takes little memory.
        Box::pin(self.relocate()).await
    }

    async fn relocate(mut self) -> Result<(), Interruption> {
        let (shard, target) = (self.shard, self.target);
        let copied = self.copy().await;
        let (result, unused) = match copied {
            Ok(copied) => {
                let source = self.source();
                let result = self.commit(copied).await;
                let unused = source.filter(|_| result.is_ok());
                (result, unused)
            }
            Err(reason) => (Err(reason), Some(target)),
        };
        if self.permit.take().is_some() {
            shard.directories().end_switch();
        }
        for partition in &self.partitions {
            partition.settle();
            partition.writer().write();
            // Maintenance resumes compaction.
            shard
                .maintenance()
                .record_deadline(partition.id(), clock::timestamp());
        }
        if let Some(unused) = unused {
            self.discard(unused).await;
        }
        result
    }

    async fn copy(&mut self) -> Result<CopiedMove<ShardDisk>, Interruption> {
        self.check_directories().await?;
        let mut moving = LogMove::to(self.target.storage());
        loop {
            while let Some(log) = self.missing_log() {
                let partition = self.open(log).await?;
                moving.add(partition.log()).await.map_err(failed)?;
                self.partitions.push(partition);
            }
            self.copy_round(&mut moving).await?;
            if moving.progress().remaining_bytes <= FINAL_COPY_BYTES && self.missing_log().is_none()
            {
                break;
            }
            // A partition that is written faster than it is copied must not block the others.
            self.acquire_permit().await?;
            sleep(ROUND_DELAY).await;
        }
        self.shard.directories().begin_switch(self.log);
        let paused = moving.pause().await.map_err(failed)?;
        let timeout = async {
            sleep(FINAL_COPY_TIMEOUT).await;
            Err(failed(format!(
                "the last copy took more than {FINAL_COPY_TIMEOUT:?}"
            )))
        };
        let copying = async {
            let copied = paused.copy_rest().await.map_err(failed)?;
            self.check_directories().await.map(|()| copied)
        };
        let copied = or(copying, timeout).await?;
        self.unless_interrupted(async { copied }).await
    }

    async fn copy_round(&self, moving: &mut LogMove<ShardDisk>) -> Result<(), Interruption> {
        let needed = moving.progress().remaining_bytes + RESERVED_BYTES;
        if self
            .target
            .state()
            .space()
            .is_some_and(|it| it.usable < needed)
        {
            return Err(failed(format!(
                "the target has less than {needed} bytes free"
            )));
        }
        let mut result = Ok(());
        let pace = async |bytes, progress| {
            Moves::of(self.shard).update(self.log, |it| it.progress = Some(progress));
            result = self
                .unless_interrupted(throttle::admit(self.shard, bytes))
                .await;
            match result {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            }
        };
        let _ = moving.copy(pace).await.map_err(failed)?;
        result
    }

    async fn commit(&self, copied: CopiedMove<ShardDisk>) -> Result<(), Interruption> {
        // The partitions change together with the table in memory, so that a failure of the source
        // does not close them while the table is written.
        for partition in &self.partitions {
            partition.set_directory(self.target);
        }
        let directories = self.shard.directories();
        let record = directories.assign(self.log, self.target.index());
        copied
            .commit(record)
            .await
            .map_err(|it| failed(it.message))?;
        let (partition, to) = (
            self.partitions[0].name(),
            self.target.state().path().display(),
        );
        millrace_log::info!(partition, %to, "moved the replica to another directory");
        Ok(())
    }

    async fn check_directories(&self) -> Result<(), Interruption> {
        // A failed write of the placement table would leave the logs read-only.
        let mut states = self.shard.directories().iter().map(|it| it.state());
        let space = states
            .find(|it| it.holds_metadata())
            .and_then(|it| it.space());
        if space.is_some_and(|it| it.usable < RESERVED_BYTES) {
            return Err(failed(format!(
                "the metadata directory has less than {RESERVED_BYTES} bytes free"
            )));
        }
        self.shard
            .directories()
            .check_mounted(self.target)
            .await
            .map_err(|it| failed(it.message))
    }

    async fn discard(&self, directory: &Directory) {
        for partition in &self.partitions {
            if let Err(error) = directory.storage().discard_copy(partition.id()).await {
                millrace_log::warn!(partition = partition.name(), %error, "an unused copy remains until the next start");
            }
        }
    }

    async fn acquire_permit(&mut self) -> Result<(), Interruption> {
        self.permit = None;
        let permit = self
            .unless_interrupted(Moves::of(self.shard).copy_permit.acquire(1))
            .await?;
        self.permit = Some(permit.map_err(failed)?);
        Ok(())
    }

    async fn open(&self, log: LogId) -> Result<Rc<Partition>, Interruption> {
        if !self.shard.metadata().has_replica(log) {
            return Err(failed("the replica was removed"));
        }
        let opened = self.unless_interrupted(self.shard.replica(log)).await?;
        opened.map_err(|it| failed(it.message))
    }

    async fn unless_interrupted<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> Result<T, Interruption> {
        let moves = Moves::of(self.shard);
        let retargeted = async {
            while moves.target(self.log) == self.target.index() {
                moves.retargeted.notified().await;
            }
            Err(Interruption::Retargeted)
        };
        let closed = async {
            match self.partitions.first() {
                Some(partition) => partition.closed().await,
                None => pending().await,
            };
            Err(failed("the replica was closed"))
        };
        let draining = async {
            self.shard.draining().wait().await;
            Err(failed("the broker is shutting down"))
        };
        or(or(retargeted, or(closed, draining)), async {
            Ok(work.await)
        })
        .await
    }

    fn missing_log(&self) -> Option<LogId> {
        let mut logs = self
            .shard
            .metadata()
            .companions(self.log.topic)
            .logs(self.log);
        logs.find(|log| self.partitions.iter().all(|it| it.id() != *log))
    }

    fn source(&self) -> Option<&'a Rc<Directory>> {
        self.shard.directories().of(self.log)
    }
}
