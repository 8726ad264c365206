//! Reads and validates objects. Nothing is cached here.

use std::ops::Range;

use bytes::Bytes;
use millrace_model::{FrameHeader, LogId, Offset};

use crate::{
    Bucket, BucketError, Entry, FormatError, Head, Object, ObjectId, ObjectIndex, Priority, Seek,
    Span, TierError, Version, decode_page, keys,
};

/// Reads a partition's head, if it has one.
///
/// # Errors
/// [`TierError`] if the request fails or the head is damaged.
pub async fn load_head(
    bucket: &dyn Bucket,
    log: LogId,
    priority: Priority,
) -> Result<Option<Head>, TierError> {
    Ok(load_versioned(bucket, log, priority)
        .await?
        .map(|(head, _)| head))
}

pub(crate) async fn load_versioned(
    bucket: &dyn Bucket,
    log: LogId,
    priority: Priority,
) -> Result<Option<(Head, Version)>, TierError> {
    let decode = |object: Object| Ok((Head::decode(&object.bytes, log)?, object.version));
    match load(bucket, keys::head(log), None, priority, decode).await {
        Err(TierError::Missing { .. }) => Ok(None),
        result => result.map(Some),
    }
}

/// Reads the entries of a page.
///
/// # Errors
/// [`TierError`] if the request fails, or the page is missing or damaged.
pub async fn load_page(
    bucket: &dyn Bucket,
    log: LogId,
    id: ObjectId,
    priority: Priority,
) -> Result<Vec<Entry>, TierError> {
    let decode = |object: Object| decode_page(&object.bytes, log, id);
    load(bucket, id.key(log), None, priority, decode).await
}

/// Reads a page for maintenance that must continue if the page is missing or damaged.
pub(crate) async fn load_intact_page(
    bucket: &dyn Bucket,
    log: LogId,
    id: ObjectId,
) -> Result<Option<Vec<Entry>>, TierError> {
    match load_page(bucket, log, id, Priority::Upload).await {
        Err(TierError::Missing { .. } | TierError::Damaged { .. }) => Ok(None),
        result => result.map(Some),
    }
}

/// Reads the index of a data object.
///
/// # Errors
/// [`TierError`] if the request fails, or the object is missing or damaged.
pub async fn load_index(
    bucket: &dyn Bucket,
    log: LogId,
    entry: &Entry,
    priority: Priority,
) -> Result<ObjectIndex, TierError> {
    let decode = |object: Object| ObjectIndex::decode(&object.bytes, log, entry);
    let range = 0..u64::from(entry.index_len);
    load(bucket, entry.key(log), Some(range), priority, decode).await
}

/// Reads a whole data object, and returns its index and its validated frames.
///
/// # Errors
/// [`TierError`] if the request fails, or the object is missing or damaged.
pub async fn load_object(
    bucket: &dyn Bucket,
    log: LogId,
    entry: &Entry,
    priority: Priority,
) -> Result<(ObjectIndex, Bytes), TierError> {
    let decode = |object: Object| decode_object(&object.bytes, log, entry);
    load(
        bucket,
        entry.key(log),
        Some(0..entry.bytes),
        priority,
        decode,
    )
    .await
}

/// Validates a whole data object, and returns its index and its frames.
///
/// # Errors
/// [`FormatError`] if the bytes are not the object of this entry.
pub fn decode_object(
    bytes: &Bytes,
    log: LogId,
    entry: &Entry,
) -> Result<(ObjectIndex, Bytes), FormatError> {
    let index = ObjectIndex::decode(bytes, log, entry)?;
    let frames = bytes.slice(bytes.len().min(entry.index_len as usize)..);
    let full_span = Span {
        bytes: entry.index_len.into()..entry.bytes,
        offsets: entry.base()..entry.end,
    };
    full_span.check(&frames, log)?;
    Ok((index, frames))
}

/// Returns the matching data object, reading the pages that lead to it.
///
/// # Errors
/// Same as [`load_page`].
pub async fn find(
    bucket: &dyn Bucket,
    head: &Head,
    mut seek: Seek,
    priority: Priority,
) -> Result<Option<Entry>, TierError> {
    let mut found = seek.find_in(&head.entries).copied();
    while let Some(page) = found.filter(Entry::is_page) {
        let children = load_page(bucket, head.log, page.id, priority).await?;
        found = seek.find_in(&children).copied();
        if let (None, Seek::Time { time, .. }) = (found, seek) {
            seek = Seek::Time {
                time,
                from: page.end,
            };
            found = seek.find_in(&head.entries).copied();
        }
    }
    Ok(found)
}

/// Reads the header of the frame that contains `offset`, if the head covers that offset.
///
/// # Errors
/// [`TierError`] if a request fails, or an object is missing or damaged.
pub async fn load_frame_header(
    bucket: &dyn Bucket,
    head: &Head,
    offset: Offset,
    priority: Priority,
) -> Result<Option<FrameHeader>, TierError> {
    let (log, seek) = (head.log, Seek::Offset(offset));
    let found = find(bucket, head, seek, priority).await?;
    let Some(entry) = found.filter(|it| it.base() <= offset) else {
        return Ok(None);
    };
    let Some(span) = load_index(bucket, log, &entry, priority)
        .await?
        .span(seek, 0)
    else {
        return Ok(None);
    };
    let decode = |object: Object| {
        let mut frames = &object.bytes[..];
        loop {
            let header = FrameHeader::parse(frames, log.checksum_seed())?;
            if offset < header.next_offset() {
                return Ok(Some(header));
            }
            frames = frames.get(header.len()..).ok_or(FormatError::Truncated)?;
        }
    };
    load(bucket, entry.key(log), Some(span.bytes), priority, decode).await
}

/// Invalid bytes are read a second time, because they may have been damaged in transit.
pub(crate) async fn load<T>(
    bucket: &dyn Bucket,
    key: String,
    range: Option<Range<u64>>,
    priority: Priority,
    decode: impl Fn(Object) -> Result<T, FormatError>,
) -> Result<T, TierError> {
    let mut result = bucket.get(&key, range.clone(), priority).await.map(&decode);
    if matches!(result, Ok(Err(_))) {
        result = bucket.get(&key, range, priority).await.map(&decode);
    }
    match result {
        Ok(decoded) => decoded.map_err(|reason| TierError::Damaged { key, reason }),
        Err(BucketError::NotFound) => Err(TierError::Missing { key }),
        Err(error) => Err(error.into()),
    }
}
