//! Serves the console's static files.

use std::borrow::Cow;

use bytes::Bytes;
use hyper::StatusCode;
use millrace_console::assets::{self, Asset, POLICY};
use millrace_net::http::{HttpRequest, Reply};
use millrace_runtime::blocking;

/// The path prefix of the console.
pub(super) const CONSOLE: &str = "/ui/";

/// Handles a request under [`CONSOLE`].
pub(super) async fn respond(request: &HttpRequest, path: &str) -> Reply {
    let asset = assets::find(path);
    let tag = asset.etag();
    let client_etags = request.header("if-none-match").unwrap_or_default();
    let reply = match client_etags
        .split(',')
        .any(|client_etags| client_etags.trim() == tag)
    {
        true => Reply::new(StatusCode::NOT_MODIFIED, asset.content_type, ""),
        false => full_response(request, asset).await,
    };
    with_security_headers(reply)
        .with("etag", tag)
        .with("cache-control", "no-cache")
        .with("vary", "accept-encoding")
}

async fn full_response(request: &HttpRequest, asset: Asset) -> Reply {
    let encodings = request.header("accept-encoding").unwrap_or_default();
    let accepts_gzip = encodings.split(',').any(|encoding| {
        let (name, weight) = encoding.split_once(';').unwrap_or((encoding, ""));
        name.trim() == "gzip" && !matches!(weight.trim(), "q=0" | "q=0.0")
    });
    let content_type = asset.content_type;
    if !accepts_gzip || !asset.is_compressible() {
        return Reply::new(StatusCode::OK, content_type, bytes(asset.bytes));
    }
    // Compression takes a few milliseconds, once per file.
    let compressed = blocking(move || asset.gzip()).await;
    Reply::new(StatusCode::OK, content_type, bytes(compressed)).with("content-encoding", "gzip")
}

fn bytes(bytes: Cow<'static, [u8]>) -> Bytes {
    match bytes {
        Cow::Borrowed(bytes) => Bytes::from_static(bytes),
        Cow::Owned(bytes) => bytes.into(),
    }
}

/// Adds the security headers: content security policy, `nosniff` and referrer policy.
pub(super) fn with_security_headers(reply: Reply) -> Reply {
    reply
        .with("content-security-policy", POLICY)
        .with("x-content-type-options", "nosniff")
        .with("referrer-policy", "no-referrer")
}
