//! Deletes objects that no head needs: the trash and orphans.

use std::collections::BTreeSet;

use millrace_model::{LogId, sort};

use crate::lookup::load_intact_page;
use crate::planted::{Planted, is_planted};
use crate::{Bucket, Entry, Head, Listing, ObjectId, Priority, TierError, Trash, keys, load_page};

/// The largest number of keys that S3 deletes in one request.
const KEYS_PER_DELETE: usize = 1_000;

/// Deletes the objects of earlier terms that `head` does not list, and returns their number.
///
/// The head must have been stored, but need not be current: a later head lists only objects that
/// this one lists, or that this or a later term created.
///
/// # Errors
/// [`TierError`] if a request fails. Nothing is deleted if a page cannot be read.
pub async fn sweep(bucket: &dyn Bucket, head: &Head) -> Result<usize, TierError> {
    let log = head.log;
    let mut orphans = stored_objects(&bucket.list(&keys::partition_directory(log)).await?);
    let present = BTreeSet::from_iter(orphans.iter().copied());
    orphans.retain(|id| id.term < head.term || is_planted(Planted::SweepOfAnyTerm));
    let mut needed = with_descendants(bucket, log, &head.trash).await?;
    let mut unvisited: Vec<_> = head.entries.clone();
    while let Some(Entry { id, end, .. }) = unvisited.pop() {
        needed.push(id);
        if id.level == 0 && !present.contains(&id) {
            // An unlisted object may be the last copy of these offsets.
            orphans.retain(|it| !(id.base..end).contains(&it.base));
        } else if id.level > 0 {
            match load_page(bucket, log, id, Priority::Background).await {
                Err(_) if is_planted(Planted::SweepSkipsPage) => {}
                children => unvisited.extend(children?),
            }
        }
    }
    let needed: BTreeSet<_> = needed.iter().map(|id| (id.term, id.number)).collect();
    orphans.retain(|id| !needed.contains(&(id.term, id.number)));
    delete(bucket, log, &orphans).await?;
    Ok(orphans.len())
}

/// Deletes trash and returns the number of objects. Children are deleted before their pages, so
/// that another attempt finds all that remain.
pub(crate) async fn delete_trash(
    bucket: &dyn Bucket,
    log: LogId,
    trash: &[Trash],
) -> Result<usize, TierError> {
    let mut objects = with_descendants(bucket, log, trash).await?;
    sort::by_key(&mut objects, |id| id.level);
    for level in objects.chunk_by(|a, b| a.level == b.level) {
        delete(bucket, log, level).await?;
    }
    Ok(objects.len())
}

/// The data objects and pages in a listing. Objects with other names are never deleted.
pub(crate) fn stored_objects(listing: &Listing) -> Vec<ObjectId> {
    listing
        .objects
        .iter()
        .filter_map(|name| ObjectId::from_name(name))
        .collect()
}

pub(crate) async fn delete(
    bucket: &dyn Bucket,
    log: LogId,
    objects: &[ObjectId],
) -> Result<(), TierError> {
    for batch in objects.chunks(KEYS_PER_DELETE) {
        bucket
            .delete(batch.iter().map(|id| id.key(log)).collect())
            .await?;
    }
    Ok(())
}

/// All objects in the trash. The children of a damaged page are left to the sweep.
pub(crate) async fn with_descendants(
    bucket: &dyn Bucket,
    log: LogId,
    trash: &[Trash],
) -> Result<Vec<ObjectId>, TierError> {
    let (mut unvisited, mut objects) = (trash.to_vec(), Vec::new());
    while let Some(trash) = unvisited.pop() {
        objects.push(trash.id);
        if trash.with_children {
            let children = load_intact_page(bucket, log, trash.id).await?;
            unvisited.extend(children.iter().flatten().map(|entry| Trash::tree(entry.id)));
        }
    }
    Ok(objects)
}
