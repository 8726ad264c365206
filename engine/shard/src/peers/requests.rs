//! Sends one request to a shard of another broker on a dedicated stream, and reads the response.

use bytes::Bytes;
use millrace_macros::boxed;
use millrace_model::{BrokerId, ErrorCode, ShardId};
use millrace_net::transport::RecvStream;
use millrace_replication::Rejection;
use millrace_wire::{
    DecodeError, EncodeError, InterBrokerRequest, MessageReader, Request, Response, StreamKind,
    encode, reset_error,
};
use quinn::ReadError;

use super::{PeerError, Peers};

/// Maximum bytes of a response read at once.
const READ_LEN: usize = 64 << 10;

impl Peers {
    /// Sends a request to a shard of a broker and returns the response. The caller must apply its
    /// own timeout.
    ///
    /// # Errors
    /// The broker's error, `BROKER_NOT_AVAILABLE` if the request was not sent, or
    /// `REQUEST_TIMED_OUT` if its outcome is unknown.
    #[boxed]
    pub async fn call(
        &self,
        to: BrokerId,
        shard: ShardId,
        request: &Request,
    ) -> Result<Response, Rejection> {
        self.exchange(to, shard, encode(StreamKind::Control, request))
            .await
    }

    /// Like [`Self::call`], for a request that only brokers may send.
    ///
    /// # Errors
    /// The same as [`Self::call`].
    #[boxed]
    pub async fn call_inter_broker(
        &self,
        to: BrokerId,
        shard: ShardId,
        request: &InterBrokerRequest,
    ) -> Result<Response, Rejection> {
        self.exchange(to, shard, encode(StreamKind::InterBroker, request))
            .await
    }

    async fn exchange(
        &self,
        to: BrokerId,
        shard: ShardId,
        request: Result<Bytes, EncodeError>,
    ) -> Result<Response, Rejection> {
        let connection = self.connection(to, shard).await;
        let connection = connection.map_err(|error| unreachable_error(&error))?;
        let request = request
            .map_err(|error| Rejection::new(ErrorCode::InvalidRequest, error.to_string()))?;
        let lost = |reason: String| {
            let message = format!("the connection to broker {to} broke: {reason}");
            Rejection::new(ErrorCode::RequestTimedOut, message)
        };
        let (mut send, mut recv) = connection
            .open_bi()
            .await
            .map_err(|error| lost(error.to_string()))?;
        // If the peer stops reading, its response gives the reason.
        let _ = send.write_chunk(request).await;
        let _ = send.finish();
        match response(&mut recv).await {
            Ok(Response::Error(error)) => Err(Rejection::new(
                ErrorCode::from_i16(error.code),
                error.message,
            )),
            Ok(response) => Ok(response),
            Err(ResponseError::Malformed(error)) => {
                Err(unexpected_response(to, &error.to_string()))
            }
            Err(ResponseError::Stream(ReadError::Reset(code))) => {
                let message = format!("broker {to} ended the request");
                Err(Rejection::new(reset_error(code.into_inner()), message))
            }
            Err(ResponseError::Stream(error)) => Err(lost(error.to_string())),
        }
    }
}

fn unreachable_error(error: &PeerError) -> Rejection {
    Rejection::new(ErrorCode::BrokerNotAvailable, error.to_string())
}

pub fn unexpected_response(broker: BrokerId, description: &str) -> Rejection {
    let message = format!("broker {broker} violated the protocol: {description}");
    Rejection::new(ErrorCode::UnknownServerError, message)
}

enum ResponseError {
    Malformed(DecodeError),
    Stream(ReadError),
}

async fn response(recv: &mut RecvStream) -> Result<Response, ResponseError> {
    let mut reader = MessageReader::default();
    loop {
        if let Some(preface) = reader.preface().map_err(ResponseError::Malformed)?
            && preface.kind != StreamKind::Control
        {
            return Err(ResponseError::Malformed(DecodeError::Kind {
                expected: StreamKind::Control,
                found: preface.kind,
            }));
        }
        if let Some(response) = reader.message().map_err(ResponseError::Malformed)? {
            return Ok(response);
        }
        match recv.read_chunk(READ_LEN).await {
            Ok(Some(chunk)) => reader.push(chunk),
            Ok(None) => return Err(ResponseError::Malformed(reader.cut_short())),
            Err(error) => return Err(ResponseError::Stream(error)),
        }
    }
}
