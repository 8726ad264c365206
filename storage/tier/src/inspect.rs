//! Reads data objects that may be damaged, or that no head describes.

use std::ops::Range;

use bytes::Bytes;
use millrace_model::{Frame, FrameHeader, LeaderEpochs, LogId, Offset, Timestamp};

use crate::lookup::load;
use crate::{
    AbortedRange, Bucket, BucketError, Entry, FormatError, Object, ObjectId, ObjectIndex, Priority,
    Seek, TierError, load_index, load_object,
};

/// The most bytes that [`verify_object`] reads at a time, unless one block is larger.
pub const VERIFY_BYTES: u64 = 4 << 20;

/// The bytes that are read for an index of unknown size: the usual bound, and then the highest.
const INDEX_BYTES: [u64; 2] = [16 << 10, 64 << 20];

/// The number of reads after which bytes that keep changing count as a failure of the store.
const MAX_READS: usize = 4;

/// Validates an object's index and the blocks that contain `offsets`.
///
/// # Errors
/// [`TierError`] if a request fails, or the object is missing or damaged.
pub async fn verify_object(
    bucket: &dyn Bucket,
    log: LogId,
    entry: &Entry,
    offsets: Range<Offset>,
) -> Result<(), TierError> {
    if entry.bytes <= VERIFY_BYTES {
        match load_object(bucket, log, entry, Priority::Upload).await {
            // The damage may be at other offsets.
            Err(TierError::Damaged { .. }) => {}
            result => return result.map(drop),
        }
    }
    let index = load_index(bucket, log, entry, Priority::Upload).await?;
    let mut next = offsets.start.max(entry.base());
    let last = Offset(offsets.end.min(entry.end).0.saturating_sub(1));
    let end = index.span(Seek::Offset(last), 0);
    let end = end.map_or(0, |it| it.bytes.end);
    while let Some(block) = index.span(Seek::Offset(next), 0)
        && block.bytes.start < end
        && let Some(span) = index.span(
            Seek::Offset(next),
            VERIFY_BYTES.min(end - block.bytes.start),
        )
    {
        let check = |object: Object| span.check(&object.bytes, log);
        let range = Some(span.bytes.clone());
        load(bucket, entry.key(log), range, Priority::Upload, check).await?;
        next = span.offsets.end;
    }
    Ok(())
}

/// Returns the frames of an object that start below `end`, and its aborted transactions. Later
/// frames may be damaged.
///
/// # Errors
/// [`TierError`] if the request fails, or that part of the object is missing or damaged.
pub async fn load_prefix(
    bucket: &dyn Bucket,
    log: LogId,
    entry: &Entry,
    end: Offset,
) -> Result<(Bytes, Vec<AbortedRange>), TierError> {
    let decode = |Object { bytes, .. }: Object| -> Result<_, FormatError> {
        let index = ObjectIndex::decode(&bytes, log, entry)?;
        let start = bytes.len().min(entry.index_len as usize);
        let (mut position, mut next) = (start, entry.base());
        while next < end {
            let frame = Frame::check_stored(&bytes[position..], log.checksum_seed())?;
            (position, next) = (position + frame.len(), frame.next_offset());
        }
        Ok((bytes.slice(start..position), index.aborted))
    };
    let range = Some(0..entry.bytes);
    load(bucket, entry.key(log), range, Priority::Upload, decode).await
}

/// Returns the entry and the leader epochs of a data object. Only its index must be intact.
pub(crate) async fn describe(
    bucket: &dyn Bucket,
    log: LogId,
    id: ObjectId,
    now: Timestamp,
) -> Result<(Entry, LeaderEpochs), TierError> {
    let (key, mut parsed) = (id.key(log), Err(FormatError::Truncated));
    for len in INDEX_BYTES {
        if matches!(parsed, Err(FormatError::Truncated)) {
            let decode = |bytes: &[u8]| ObjectIndex::decode_unlisted(bytes, log, id);
            parsed = load_with_retries(bucket, &key, Some(0..len), decode)
                .await?
                .0;
        }
    }
    let (index, mut entry) = parsed.map_err(|reason| TierError::Damaged { key, reason })?;
    let last = index.blocks.len() - 1;
    let mut headers = frame_headers(bucket, log, id, &index, 0).await?;
    if last > 0 {
        let tail = frame_headers(bucket, log, id, &index, last).await?;
        let epoch = |it: &FrameHeader| it.leader_epoch;
        if tail.is_empty() || headers.last().map(epoch) != tail.first().map(epoch) {
            for block in 1..last {
                headers.extend(frame_headers(bucket, log, id, &index, block).await?);
            }
        }
        headers.extend(tail);
    }
    let mut epochs = LeaderEpochs::default();
    for header in &headers {
        epochs.assign(header.leader_epoch, header.base_offset);
    }
    entry.first_appended = headers.first().map_or(now, |it| it.append_timestamp);
    if entry.max_timestamp.0 < 0 {
        entry.newest_timestamp = headers.last().map_or(now, |it| it.append_timestamp);
    }
    Ok((entry, epochs))
}

/// Returns the headers of a block's frames, up to the first damaged header.
async fn frame_headers(
    bucket: &dyn Bucket,
    log: LogId,
    id: ObjectId,
    index: &ObjectIndex,
    block: usize,
) -> Result<Vec<FrameHeader>, TierError> {
    let span = index.span(Seek::Offset(index.blocks[block].base), 0);
    let span = span.expect("a valid index finds each of its blocks");
    let check = |bytes: &[u8]| span.check(bytes, log);
    let (_, object) =
        load_with_retries(bucket, &id.key(log), Some(span.bytes.clone()), check).await?;
    let (mut headers, mut frames) = (Vec::new(), &object.bytes[..]);
    while let Ok(header) = FrameHeader::parse(frames, log.checksum_seed()) {
        frames = frames.get(header.len()..).unwrap_or_default();
        headers.push(header);
    }
    Ok(headers)
}

/// Reads until the bytes are valid or the same twice, which excludes damage in transit.
pub(crate) async fn load_with_retries<T>(
    bucket: &dyn Bucket,
    key: &str,
    range: Option<Range<u64>>,
    decode: impl Fn(&[u8]) -> Result<T, FormatError>,
) -> Result<(Result<T, FormatError>, Object), TierError> {
    let mut previous = None;
    for _ in 0..MAX_READS {
        let object = match bucket.get(key, range.clone(), Priority::Upload).await {
            Err(BucketError::NotFound) => {
                let key = key.to_owned();
                return Err(TierError::Missing { key });
            }
            result => result?,
        };
        let decoded = decode(&object.bytes);
        if decoded.is_ok() || previous.as_ref() == Some(&object.bytes) {
            return Ok((decoded, object));
        }
        previous = Some(object.bytes);
    }
    Err(BucketError::Unavailable(format!("each read of {key} returns other bytes")).into())
}
