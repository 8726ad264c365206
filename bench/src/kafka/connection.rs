//! A Kafka connection. Responses arrive in request order.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
pub(super) use millrace_kafka::Call;
use millrace_kafka::{
    ApiKey, ApiVersionsRequest, Request, RequestHeader, Response, Versions, decode_response,
    encode_request,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use super::security::Security;
use super::{KafkaError, check_error_code};

/// The client id sent to the broker.
const CLIENT_ID: &str = "millrace-bench";

/// Maximum accepted frame length, far above any response that these requests produce.
const MAX_FRAME_LEN: usize = 256 << 20;

/// Buffer space reserved while the length of the next frame is unknown.
const READ_RESERVE_BYTES: usize = 64 << 10;

/// Timeout for connecting and receiving the ApiVersions response. It is generous to allow for a
/// broker under load.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for a response. It exceeds the 30 seconds that requests allow the broker.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(35);

/// The highest versions used. Later versions identify topics by id, batch their subjects or change
/// the transaction protocol, which older brokers lack.
const MAX_VERSIONS: [(ApiKey, i16); 9] = [
    (ApiKey::Produce, 12),
    (ApiKey::Fetch, 12),
    (ApiKey::DeleteTopics, 5),
    (ApiKey::FindCoordinator, 3),
    (ApiKey::OffsetCommit, 9),
    (ApiKey::OffsetFetch, 7),
    (ApiKey::LeaveGroup, 2),
    (ApiKey::AddPartitionsToTxn, 3),
    (ApiKey::EndTxn, 3),
];

pub(super) type Reader = Box<dyn AsyncRead + Send + Sync + Unpin>;
pub(super) type Writer = Box<dyn AsyncWrite + Send + Sync + Unpin>;

/// A connection to one broker.
pub(crate) struct Connection {
    pub(super) address: String,
    pub(super) reader: Reader,
    pub(super) writer: Writer,
    versions: Versions,
    responses: Frames,
    next_correlation: i32,
}

impl Connection {
    /// Connects, queries the broker's API versions and logs in.
    pub(super) async fn open(address: &str, security: &Security) -> Result<Self, KafkaError> {
        let opened = tokio::time::timeout(CONNECT_TIMEOUT, Self::connect(address, security)).await;
        opened.unwrap_or_else(|_| {
            let reason = format!("no broker answered within {CONNECT_TIMEOUT:?}");
            Err(KafkaError::Connection {
                address: address.to_owned(),
                error: std::io::Error::new(std::io::ErrorKind::TimedOut, reason),
            })
        })
    }

    async fn connect(address: &str, security: &Security) -> Result<Self, KafkaError> {
        let failed = |error| KafkaError::Connection {
            address: address.to_owned(),
            error,
        };
        let stream = TcpStream::connect(address).await.map_err(failed)?;
        stream.set_nodelay(true).map_err(failed)?;
        let (reader, writer): (Reader, Writer) = match &security.tls {
            None => {
                let (reader, writer) = stream.into_split();
                (Box::new(reader), Box::new(writer))
            }
            Some(tls) => {
                let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
                let name = rustls::pki_types::ServerName::try_from(
                    host.trim_matches(['[', ']']).to_owned(),
                );
                let name = name.map_err(|error| failed(std::io::Error::other(error)))?;
                let (reader, writer) =
                    tokio::io::split(tls.connect(name, stream).await.map_err(failed)?);
                (Box::new(reader), Box::new(writer))
            }
        };
        let api = ApiKey::ApiVersions;
        let mut connection = Self {
            address: address.to_owned(),
            reader,
            writer,
            versions: Versions::default(),
            responses: Frames::default(),
            next_correlation: 0,
        };
        let response = connection.call(ApiVersionsRequest::default()).await?;
        check_error_code(api, response.error_code, None)?;
        connection.versions = Versions::negotiate(&response, &MAX_VERSIONS);
        if let Some(login) = &security.login {
            login.authenticate(&mut connection).await?;
        }
        Ok(connection)
    }

    /// Returns the highest version of an API that both sides support.
    pub(crate) fn version(&self, api: ApiKey) -> Result<i16, KafkaError> {
        self.versions.of(api).ok_or(KafkaError::Unsupported(api))
    }

    /// Sends a request and waits for its response. No other request may be in flight.
    pub(crate) async fn call<R: Call>(&mut self, request: R) -> Result<R::Response, KafkaError> {
        self.send(request).await?;
        self.receive::<R>(1).await
    }

    pub(super) async fn send<R: Call>(&mut self, request: R) -> Result<(), KafkaError> {
        let request: Request = request.into();
        let version = self.version(request.api())?;
        let correlation = self.next_correlation;
        self.next_correlation = correlation.wrapping_add(1);
        let mut rope = encode(&request, version, correlation)?;
        write(&mut self.writer, &mut rope, &self.address).await
    }

    /// Waits for the response to the oldest of the requests in flight.
    pub(super) async fn receive<R: Call>(
        &mut self,
        in_flight: i32,
    ) -> Result<R::Response, KafkaError> {
        let (version, correlation) = (
            self.version(R::API)?,
            self.next_correlation.wrapping_sub(in_flight),
        );
        let frame = self.responses.next(&mut self.reader, &self.address);
        let frame = tokio::time::timeout(REQUEST_TIMEOUT, frame).await;
        let frame = frame.map_err(|_| KafkaError::TimedOut(R::API.name()))??;
        decode(R::API, version, correlation, frame).map(R::response)
    }
}

/// Writes the rest of a frame, and flushes the TLS buffer. Cancel safe.
pub(super) async fn write(
    writer: &mut Writer,
    rope: &mut Rope,
    address: &str,
) -> Result<(), KafkaError> {
    let failed = |error| KafkaError::Connection {
        address: address.to_owned(),
        error,
    };
    writer.write_all_buf(rope).await.map_err(failed)?;
    writer.flush().await.map_err(failed)
}

/// Encodes a request as a frame.
pub(super) fn encode(
    request: &Request,
    version: i16,
    correlation_id: i32,
) -> Result<Rope, KafkaError> {
    let header = RequestHeader {
        api: request.api(),
        version,
        correlation_id,
        client_id: Some(CLIENT_ID.to_owned()),
    };
    Ok(encode_request(&header, request)?.into())
}

/// Decodes a response frame and checks its correlation id.
pub(super) fn decode(
    api: ApiKey,
    version: i16,
    correlation: i32,
    frame: Bytes,
) -> Result<Response, KafkaError> {
    let (response_correlation, response) = decode_response(api, version, frame)?;
    match response_correlation == correlation {
        true => Ok(response),
        false => Err(KafkaError::Protocol(
            "the response does not match the request",
        )),
    }
}

/// Splits incoming bytes into frames.
#[derive(Default)]
pub(crate) struct Frames {
    buffer: BytesMut,
}

impl Frames {
    /// Returns the next frame without its length prefix. Cancel safe.
    pub(crate) async fn next(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        address: &str,
    ) -> Result<Bytes, KafkaError> {
        loop {
            match self.buffer.first_chunk::<4>() {
                Some(len) => {
                    let len = usize::try_from(i32::from_be_bytes(*len))
                        .ok()
                        .filter(|len| *len <= MAX_FRAME_LEN)
                        .ok_or(KafkaError::Protocol("invalid frame length"))?;
                    let frame_len = len + 4;
                    if self.buffer.len() >= frame_len {
                        self.buffer.advance(4);
                        return Ok(self.buffer.split_to(len).freeze());
                    }
                    self.buffer.reserve(frame_len - self.buffer.len());
                }
                None => self.buffer.reserve(READ_RESERVE_BYTES),
            }
            let read = stream.read_buf(&mut self.buffer).await;
            let read = read.map_err(|error| KafkaError::Connection {
                address: address.to_owned(),
                error,
            })?;
            if read == 0 {
                return Err(KafkaError::Closed);
            }
        }
    }
}

/// The unsent pieces of a frame.
#[derive(Default)]
pub(crate) struct Rope(VecDeque<Bytes>);

impl From<Vec<Bytes>> for Rope {
    fn from(pieces: Vec<Bytes>) -> Self {
        Self(pieces.into())
    }
}

impl Buf for Rope {
    fn remaining(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    fn has_remaining(&self) -> bool {
        self.0.iter().any(|piece| !piece.is_empty())
    }

    fn chunk(&self) -> &[u8] {
        self.0.front().map_or(&[], |piece| piece)
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let filled = slices.iter_mut().zip(&self.0);
        filled
            .map(|(slice, piece)| *slice = IoSlice::new(piece))
            .count()
    }

    fn advance(&mut self, mut count: usize) {
        while let Some(piece) = self.0.front_mut() {
            if count < piece.len() {
                piece.advance(count);
                return;
            }
            count -= piece.len();
            self.0.pop_front();
        }
        assert_eq!(count, 0, "the length is within the buffered bytes");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rope_is_sent_in_chunks() {
        let pieces = [&b"one"[..], b"", b"three"];
        let mut rope = Rope(pieces.into_iter().map(Bytes::from_static).collect());
        assert_eq!(rope.remaining(), 8);
        rope.advance(2);
        assert_eq!(rope.chunk(), b"e");
        let mut slices = [IoSlice::new(&[]); 4];
        assert_eq!(rope.chunks_vectored(&mut slices), 3);
        assert_eq!(&*slices[2], b"three");
        rope.advance(3);
        assert_eq!(rope.chunk(), b"ree");
        rope.advance(3);
        assert!(!rope.has_remaining());
    }

    #[tokio::test]
    async fn fragmented_frames_are_reassembled() {
        let mut frames = Frames::default();
        let bytes = b"\0\0\0\x03abc\0\0\0\0\0\0\0\x01d";
        let mut stream = byte_by_byte(&bytes[..]);
        for expected in ["abc", "", "d"] {
            let frame = frames.next(&mut stream, "test").await.unwrap();
            assert_eq!(frame, expected.as_bytes());
        }
        let end = frames.next(&mut stream, "test").await;
        assert!(matches!(end, Err(KafkaError::Closed)));
    }

    #[tokio::test]
    async fn a_frame_of_a_negative_length_is_rejected() {
        let mut stream = &b"\xff\xff\xff\xff"[..];
        let response = Frames::default().next(&mut stream, "test").await;
        assert!(matches!(response, Err(KafkaError::Protocol(_))));
    }

    /// Returns a reader that yields one byte per read.
    fn byte_by_byte(bytes: &[u8]) -> impl AsyncRead + Unpin {
        let mut stream: Box<dyn AsyncRead + Unpin> = Box::new(tokio::io::empty());
        for byte in bytes.iter().rev() {
            let first = std::io::Cursor::new(vec![*byte]);
            stream = Box::new(AsyncReadExt::chain(first, stream));
        }
        stream
    }
}
