//! The leader's changes to a partition in the bucket.
//!
//! Changes accumulate in a draft of the head until [`Writer::commit`] publishes it.
//!
//! **Invariant:** the draft is a valid head at every await and lists only objects whose upload was
//! confirmed. Every method can therefore be cancelled, or repeated after an error.

mod expiry;
mod objects;
mod pages;

use std::collections::BTreeSet;
use std::rc::Rc;

use millrace_model::{LeaderEpoch, LogId, Timestamp};

use crate::planted::{Planted, is_planted};
use crate::swap::{begin_term, swap};
use crate::{Bucket, ChangeAuthor, Head, ObjectId, Owner, TierError, Version, keys};

pub use expiry::{FutureTimes, Retention};
pub use objects::UploadedObject;

/// The number of entries in a new page, which makes it 16 KiB.
const PAGE_ENTRIES: usize = 256;

/// A leader's request to write a partition.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    /// The partition.
    pub log: LogId,
    /// The leader's cluster, which must own the prefix.
    pub owner: Owner,
    /// The leader's epoch.
    pub leader_epoch: LeaderEpoch,
    /// A new random number for each call.
    pub nonce: u64,
    /// Whether a missing head is created. False if the replica knows that a head existed.
    pub may_create: bool,
}

/// Writes one partition for one term.
#[derive(Debug)]
pub struct Writer {
    head: Rc<Head>,
    version: Version,
    /// A commit with an unknown outcome. It is repeated unchanged before any other.
    unconfirmed: Option<Rc<Head>>,
    /// Shares its memory with `head` until it changes.
    draft: Rc<Head>,
    /// The number of objects that this term has created.
    created: u32,
    /// Objects that may exist and that the draft does not list yet.
    unlisted: BTreeSet<ObjectId>,
    page_entries: usize,
}

impl Writer {
    /// Starts a term. Commits of all earlier writers fail from now on. A tombstone of an earlier
    /// leader epoch is undone.
    ///
    /// # Errors
    /// [`TierError::ForeignOwner`], [`TierError::Fenced`] or [`TierError::Deleted`] if this leader
    /// must not write. After other errors, the claim can be repeated.
    pub async fn claim(
        bucket: &dyn Bucket,
        claim: Claim,
        now: Timestamp,
    ) -> Result<Self, TierError> {
        let Claim {
            log,
            owner,
            leader_epoch,
            nonce,
            may_create,
        } = claim;
        let is_later = |head: &Head| {
            head.owner == owner
                && head.leader_epoch > leader_epoch
                && !is_planted(Planted::ClaimIgnoresEpoch)
        };
        let admit = |head: Option<Head>| match head {
            None if !may_create => Err(TierError::Missing {
                key: keys::head(log),
            }),
            Some(head) if head.is_purged => Err(TierError::Deleted),
            Some(head) if head.deleted_at.is_some() && head.leader_epoch >= leader_epoch => {
                Err(TierError::Deleted)
            }
            Some(head) if is_later(&head) => Err(TierError::Fenced(head.leader_epoch)),
            head => Ok(Head {
                leader_epoch,
                deleted_at: None,
                ..head.unwrap_or_default()
            }),
        };
        let (head, version) = begin_term(
            bucket,
            ChangeAuthor {
                log,
                owner,
                nonce,
                now,
            },
            admit,
        )
        .await?;
        let head = Rc::new(head);
        Ok(Self {
            draft: Rc::clone(&head),
            head,
            version,
            unconfirmed: None,
            created: 0,
            unlisted: BTreeSet::new(),
            page_entries: PAGE_ENTRIES,
        })
    }

    /// Sets the number of entries in new pages, at least 2, so that tests get pages with few objects.
    #[must_use]
    pub fn with_page_entries(self, entries: usize) -> Self {
        Self {
            page_entries: entries.max(2),
            ..self
        }
    }

    /// Publishes the draft. Makes no request if nothing has changed.
    ///
    /// # Errors
    /// [`TierError::Superseded`] if the term has ended. After other errors, the outcome is unknown
    /// until a later call succeeds.
    pub async fn commit(&mut self, bucket: &dyn Bucket, now: Timestamp) -> Result<(), TierError> {
        self.confirm(bucket).await?;
        if !self.is_dirty() {
            return Ok(());
        }
        self.fold(bucket).await?;
        let draft = self.edit();
        draft.serial += 1;
        draft.committed_at = now;
        for trash in draft
            .trash
            .iter_mut()
            .filter(|trash| trash.since == Timestamp::NONE)
        {
            trash.since = now;
        }
        self.unconfirmed = Some(Rc::clone(&self.draft));
        self.confirm(bucket).await
    }

    /// The latest head that is known to have been stored. Only this one permits eviction.
    #[must_use]
    pub fn head(&self) -> &Rc<Head> {
        match is_planted(Planted::EvictionBeforeHead) {
            true => &self.draft,
            false => &self.head,
        }
    }

    /// The head with all uncommitted changes.
    #[must_use]
    pub fn draft(&self) -> &Head {
        &self.draft
    }

    /// Whether a commit is needed.
    #[must_use]
    pub fn is_dirty(&self) -> bool {
        self.draft != self.head
    }

    fn edit(&mut self) -> &mut Head {
        Rc::make_mut(&mut self.draft)
    }

    async fn confirm(&mut self, bucket: &dyn Bucket) -> Result<(), TierError> {
        let Some(head) = self.unconfirmed.clone() else {
            return Ok(());
        };
        let result = swap(bucket, Some(&self.version), &head).await;
        let should_roll_back =
            is_planted(Planted::UnknownIsFailure) || is_planted(Planted::UnchangedIsFailure);
        if should_roll_back && result == Err(TierError::Deleted) {
            let added = head
                .entries
                .iter()
                .filter(|entry| entry.base() >= self.head.tiered_end);
            drop(
                bucket
                    .delete(added.map(|entry| entry.key(head.log)).collect())
                    .await,
            );
        }
        self.version = result?;
        self.head = head;
        self.unconfirmed = None;
        Ok(())
    }
}
