//! The conditional write of a head, and the start of a new term.

use crate::lookup::load_versioned;
use crate::planted::{Planted, is_planted};
use crate::{Bucket, ChangeAuthor, Condition, Head, Priority, TierError, Version, keys};

/// The number of races that a claim may lose before the caller has to back off.
const CLAIM_ATTEMPTS: usize = 3;

/// Replaces the head of version `previous`, or creates it.
///
/// Any answer but success leaves the outcome unknown, so the head is read back. After an error
/// other than [`TierError::Superseded`], the write may have taken effect or may do so later.
pub(crate) async fn swap(
    bucket: &dyn Bucket,
    previous: Option<&Version>,
    head: &Head,
) -> Result<Version, TierError> {
    assert_eq!(head.check(), Ok(()), "only valid heads are written");
    let key = keys::head(head.log);
    let condition = match previous {
        _ if is_planted(Planted::UnconditionalHead) => Condition::None,
        Some(version) => Condition::Matches(version.clone()),
        None => Condition::Absent,
    };
    let error = match bucket.put(&key, vec![head.encode()], condition).await {
        Ok(version) => return Ok(version),
        Err(_) if is_planted(Planted::UnknownIsSuccess) => return Ok(Version::default()),
        Err(_) if is_planted(Planted::UnknownIsFailure) => return Err(TierError::Deleted),
        Err(error) => error,
    };
    match load_versioned(bucket, head.log, Priority::Upload).await? {
        Some((stored, version)) if stored == *head => Ok(version),
        Some((_, version)) if Some(&version) != previous => Err(TierError::Superseded),
        None if previous.is_some() => Err(TierError::Missing { key }),
        _ if is_planted(Planted::UnchangedIsFailure) => Err(TierError::Deleted),
        _ => Err(error.into()),
    }
}

/// Starts a new term, which fences every earlier writer. `edit` receives the stored head, unless it
/// belongs to another cluster of the same or a later generation.
pub(crate) async fn begin_term(
    bucket: &dyn Bucket,
    author: ChangeAuthor,
    mut edit: impl FnMut(Option<Head>) -> Result<Head, TierError>,
) -> Result<(Head, Version), TierError> {
    let ChangeAuthor {
        log,
        owner,
        nonce,
        now,
    } = author;
    for _ in 0..CLAIM_ATTEMPTS {
        let (stored, previous) = load_versioned(bucket, log, Priority::Upload).await?.unzip();
        if let Some(stored) = &stored
            && stored.owner != owner
            && stored.owner.generation >= owner.generation
        {
            return Err(TierError::ForeignOwner(stored.owner));
        }
        let head = edit(stored)?;
        let head = Head {
            log,
            owner,
            nonce,
            term: head.term + 1,
            serial: head.serial + 1,
            committed_at: now,
            ..head
        };
        head.check().map_err(|reason| TierError::Damaged {
            key: keys::head(log),
            reason,
        })?;
        match swap(bucket, previous.as_ref(), &head).await {
            Err(TierError::Superseded) => {}
            result => return Ok((head, result?)),
        }
    }
    Err(TierError::Superseded)
}
