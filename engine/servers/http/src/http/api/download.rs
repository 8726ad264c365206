//! `GET topics/NAME/records/P/OFFSET/value`: the raw value of a record.
//!
//! The value is sent in chunks, and the client's permissions are checked before each. If a check or
//! a read fails, the body ends before its `Content-Length`, which clients report as an error.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use futures_lite::stream::unfold;
use hyper::StatusCode;
use millrace_model::{ErrorCode, LogId, Offset};
use millrace_net::http::Reply;

use super::problem::Problem;
use super::records::resolve_position;
use super::{ApiResult, Request};
use crate::http::console::Console;
use crate::http::identity::HttpClient;

/// A content type that browsers download instead of rendering.
const OCTET_STREAM: &str = "application/octet-stream";

/// Maximum bytes sent between two checks of the client's permissions.
const CHUNK_BYTES: usize = 64 << 10;

struct Download {
    console: Rc<Console>,
    client: HttpClient,
    log: LogId,
    offset: Offset,
    /// The part of the value that is still to be sent.
    unsent: Range<usize>,
    /// The bytes from the start of `unsent` that have been read.
    buffered: Bytes,
}

pub(super) async fn value(
    request: &Request<'_>,
    name: &str,
    partition: &str,
    offset: &str,
) -> ApiResult {
    let (log, offset) = resolve_position(request, name, partition, offset)?;
    let _permit = request.console.read_permit().await?;
    let (cluster_queries, caller) = (&request.console.cluster_queries, request.caller());
    let Some((first, len)) = cluster_queries.value(&caller, log, offset, 0).await? else {
        let message = "the record is a tombstone and has no value";
        return Err(Problem::new(
            StatusCode::NOT_FOUND,
            ErrorCode::InvalidRequest,
            message,
        ));
    };
    let download = |unsent: Range<usize>| Download {
        console: Rc::clone(request.console),
        client: request.client.clone(),
        log,
        offset,
        buffered: first.slice(unsent.start.min(first.len())..),
        unsent,
    };
    let range = request.http.header("range");
    let reply = match range.and_then(|range| resolve_range(range, len)) {
        None => download(0..len).into_reply(StatusCode::OK),
        Some(Ok(part)) => {
            let range = format!("bytes {}-{}/{len}", part.start, part.end - 1);
            let reply = download(part).into_reply(StatusCode::PARTIAL_CONTENT);
            reply.with("content-range", range)
        }
        Some(Err(())) => Reply::text(StatusCode::RANGE_NOT_SATISFIABLE, "")
            .with("content-range", format!("bytes */{len}")),
    };
    let file = format!("attachment; filename=\"{name}-{}-{offset}\"", log.partition);
    Ok(reply
        .with("accept-ranges", "bytes")
        .with("content-disposition", file)
        .with("content-security-policy", "sandbox; default-src 'none'"))
}

impl Download {
    fn into_reply(self, status: StatusCode) -> Reply {
        let len = self.unsent.len();
        let chunks = unfold(self, |mut download| async move {
            let chunk = download.next().await?;
            Some((chunk, download))
        });
        let reply = Reply::streamed(OCTET_STREAM, chunks).with("content-length", len.to_string());
        Reply { status, ..reply }
    }

    async fn next(&mut self) -> Option<Bytes> {
        if self.unsent.is_empty() {
            return None;
        }
        if self.buffered.is_empty() {
            // Another broker returns a long value in parts.
            let caller = self.client.caller(&self.console.shard);
            let queries = &self.console.cluster_queries;
            let read = queries
                .value(&caller, self.log, self.offset, self.unsent.start)
                .await;
            self.buffered = read.ok()??.0;
        }
        self.client.renew(&self.console, self.log.topic).ok()?;
        let len = CHUNK_BYTES.min(self.buffered.len()).min(self.unsent.len());
        self.unsent.start += len;
        (len > 0).then(|| self.buffered.split_to(len))
    }
}

/// Resolves a `Range` header (RFC 9110) against a body of `len` bytes. Returns `None` if the header
/// is not supported, and an error if the range is unsatisfiable.
fn resolve_range(range: &str, len: usize) -> Option<Result<Range<usize>, ()>> {
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    if last.contains(',') {
        return None;
    }
    let part = match (first, last) {
        ("", last) => len.saturating_sub(last.parse().ok()?)..len,
        (first, "") => first.parse().ok()?..len,
        (first, last) => {
            let last: usize = last.parse().ok()?;
            first.parse().ok()?..last.saturating_add(1).min(len)
        }
    };
    Some(match part.start < part.end {
        true => Ok(part),
        false => Err(()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_ranges_are_parsed() {
        for (range, expected) in [
            ("bytes=0-0", Some(Ok(0..1))),
            ("bytes=10-", Some(Ok(10..100))),
            ("bytes=-5", Some(Ok(95..100))),
            ("bytes=-500", Some(Ok(0..100))),
            ("bytes=90-500", Some(Ok(90..100))),
            ("bytes=100-", Some(Err(()))),
            ("bytes=5-4", Some(Err(()))),
            ("bytes=0-1,5-6", None),
            ("lines=1-2", None),
            ("bytes=a-b", None),
        ] {
            assert_eq!(resolve_range(range, 100), expected, "{range}");
        }
    }
}
