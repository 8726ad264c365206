//! HTTP responses: a status, headers, and a buffered or streamed body.

use bytes::Bytes;
use futures_lite::Stream;
use http_body_util::Full;
use hyper::Response;
use hyper::StatusCode;
use hyper::body::{Frame, SizeHint};
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue, WWW_AUTHENTICATE};
use std::convert::Infallible;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

/// The challenge for Basic authentication (RFC 7617).
const BASIC_CHALLENGE: &str = "Basic realm=\"Millrace\", charset=\"UTF-8\"";

/// An HTTP response.
#[derive(Debug)]
pub struct Reply {
    /// The status.
    pub status: StatusCode,
    /// The media type of the body.
    pub content_type: &'static str,
    /// Additional headers, with lower-case names. A header with an invalid value is omitted.
    pub headers: Vec<(&'static str, String)>,
    /// The body. Omitted for `HEAD`.
    pub body: Body,
}

/// A response body.
pub enum Body {
    /// A buffered body.
    Buffered(Full<Bytes>),
    /// A body that is sent in chunks as it is produced. Dropped when the client disconnects.
    Streamed(Pin<Box<dyn Stream<Item = Bytes>>>),
}

impl Reply {
    /// Creates a response with this media type.
    #[must_use]
    pub fn new(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Self {
        Self {
            status,
            content_type,
            headers: Vec::new(),
            body: Body::Buffered(Full::new(body.into())),
        }
    }

    /// Creates a plain text response.
    #[must_use]
    pub fn text(status: StatusCode, body: impl Into<Bytes>) -> Self {
        Self::new(status, "text/plain; charset=utf-8", body)
    }

    /// Creates a response with a streamed body.
    #[must_use]
    pub fn streamed(
        content_type: &'static str,
        chunks: impl Stream<Item = Bytes> + 'static,
    ) -> Self {
        Self {
            body: Body::Streamed(Box::pin(chunks)),
            ..Self::new(StatusCode::OK, content_type, Bytes::new())
        }
    }

    /// Creates a 404 response.
    #[must_use]
    pub fn not_found() -> Self {
        Self::text(StatusCode::NOT_FOUND, "not found\n")
    }

    /// Adds a header.
    #[must_use]
    pub fn with(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    pub(super) fn into_response(self) -> Response<Body> {
        let mut response = Response::new(self.body);
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        if self.status == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static(BASIC_CHALLENGE));
        }
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(self.content_type));
        for (name, value) in self.headers {
            let name = HeaderName::from_static(name);
            match HeaderValue::try_from(value) {
                Ok(value) => drop(headers.insert(name, value)),
                Err(_) => tracing::debug!(%name, "omitted an invalid response header"),
            }
        }
        response
    }
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Buffered(body) => f.debug_tuple("Buffered").field(body).finish(),
            Self::Streamed(_) => f.write_str("Streamed"),
        }
    }
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match &mut *self {
            Self::Buffered(body) => Pin::new(body).poll_frame(cx),
            Self::Streamed(chunks) => {
                let next = chunks.as_mut().poll_next(cx);
                next.map(|chunk| chunk.map(|chunk| Ok(Frame::data(chunk))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Buffered(body) => body.is_end_stream(),
            Self::Streamed(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Buffered(body) => body.size_hint(),
            Self::Streamed(_) => SizeHint::default(),
        }
    }
}
