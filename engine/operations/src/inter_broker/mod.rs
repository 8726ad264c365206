//! Typed requests between brokers.
//!
//! A feature implements [`TypedRequest`], adds a row to the table in `inter_broker_apis`, and uses
//! [`call`]. This module routes the request, applies its timeout and encodes both messages.
//!
//! **Invariant:** each attempt takes one route, and a request is forwarded at most once.

pub mod legacy;

use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{BrokerId, ErrorCode, ShardId};
use millrace_replication::Rejection;
use millrace_replication::cluster::INTER_BROKER_REQUESTS;
use millrace_runtime::sleep;
use millrace_shard::peers::unexpected_response;
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::offload;
use millrace_shard::shard::services::ServiceFuture;
use millrace_wire::{InterBrokerApi, InterBrokerRequest, Response};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The shard of the other broker that receives the requests.
const RECEIVER: ShardId = ShardId(0);

/// The JSON bytes that count as one item when [`parse`] chooses a thread.
const ITEM_LEN: usize = 64;

/// A request that only brokers send, with the type of its response.
pub(crate) trait TypedRequest: Serialize + DeserializeOwned + Send + 'static {
    type Response: ResponseBody;

    const API: InterBrokerApi;

    /// Whether a third broker forwards the request while the direct link is down.
    const USES_RELAY: bool = false;

    /// The error code after [`Self::timeout`].
    const TIMEOUT_CODE: ErrorCode = ErrorCode::RequestTimedOut;

    /// Returns how long the sender waits for another broker's response.
    fn timeout(&self) -> Duration;

    /// Performs the request on this broker.
    fn serve(self, shard: &Rc<Shard>) -> ServiceFuture<'_, Result<Self::Response, Rejection>>;
}

/// The encoding of a response.
pub(crate) trait ResponseBody: Sized + Send + 'static {
    fn encode(self) -> String;

    fn decode(text: String) -> serde_json::Result<Self>;
}

impl<T: Serialize + DeserializeOwned + Send + 'static> ResponseBody for T {
    fn encode(self) -> String {
        json(&self)
    }

    fn decode(text: String) -> serde_json::Result<Self> {
        serde_json::from_str(&text)
    }
}

/// A response that is sent without further encoding.
pub(crate) struct Text(pub(crate) String);

impl ResponseBody for Text {
    fn encode(self) -> String {
        self.0
    }

    fn decode(text: String) -> serde_json::Result<Self> {
        Ok(Self(text))
    }
}

/// Performs a request on `broker`. If that is this broker, no message is sent and no timeout
/// applies.
///
/// # Errors
/// The broker's error, `BROKER_NOT_AVAILABLE` if the request was not sent, or a timeout if its
/// outcome is unknown.
pub(crate) async fn call<R: TypedRequest>(
    shard: &Rc<Shard>,
    broker: BrokerId,
    request: R,
) -> Result<R::Response, Rejection> {
    match broker == shard.broker() || shard.peers().is_none() {
        true => request.serve(shard).await,
        false => Box::pin(call_remote(shard, broker, request)).await,
    }
}

/// Like [`call`], for a broker that is known to be another one.
pub(crate) async fn call_remote<R: TypedRequest>(
    shard: &Shard,
    broker: BrokerId,
    request: R,
) -> Result<R::Response, Rejection> {
    let relay = match R::USES_RELAY {
        true => shard.relays().relay_for(broker, RECEIVER).await,
        false => None,
    };
    let message = InterBrokerRequest {
        api: R::API,
        forward_to: relay.map(|_| broker),
        body: json(&request),
    };
    let receiver = relay.unwrap_or((broker, RECEIVER));
    let sent = send(shard, receiver, message);
    let text = with_timeout(receiver.0, request.timeout(), R::TIMEOUT_CODE, sent).await?;
    let response = offload(text.len() / ITEM_LEN, move || R::Response::decode(text)).await;
    response.map_err(|error| unexpected_response(broker, &error.to_string()))
}

/// Decodes another broker's request as `R`, and serves or forwards it. Returns the encoded response.
pub(crate) async fn handle<R: TypedRequest>(
    shard: &Rc<Shard>,
    message: InterBrokerRequest,
) -> Result<String, Rejection> {
    let request: R = parse(message.body).await.map_err(|error| {
        let message = format!("this broker does not support the request: {error}");
        Rejection::new(ErrorCode::InvalidRequest, message)
    })?;
    let Some(broker) = message.forward_to else {
        return request.serve(shard).await.map(ResponseBody::encode);
    };
    shard.relays().connect_to(broker, RECEIVER).await?;
    let message = InterBrokerRequest {
        api: R::API,
        forward_to: None,
        body: json(&request),
    };
    let sent = send(shard, (broker, RECEIVER), message);
    with_timeout(broker, request.timeout(), R::TIMEOUT_CODE, sent).await
}

/// Sends a message in the form that every broker understands. Neither it nor its response may
/// exceed [`millrace_wire::MAX_MESSAGE_LEN`].
async fn send(
    shard: &Shard,
    (broker, receiver): (BrokerId, ShardId),
    message: InterBrokerRequest,
) -> Result<String, Rejection> {
    let peers = shard.relays().other_brokers()?;
    let response = match shard.supported_feature_level() >= INTER_BROKER_REQUESTS {
        true => peers.call_inter_broker(broker, receiver, &message).await,
        false => peers.call(broker, receiver, &legacy::encode(message)).await,
    };
    match response? {
        Response::Text(text) => Ok(text),
        other => Err(unexpected_response(
            broker,
            &format!("it answered {other:?}"),
        )),
    }
}

/// Waits for a response from `broker`, and fails with `code` after `timeout`.
pub(crate) async fn with_timeout<T>(
    broker: BrokerId,
    timeout: Duration,
    code: ErrorCode,
    response: impl Future<Output = Result<T, Rejection>>,
) -> Result<T, Rejection> {
    let expired = async {
        sleep(timeout).await;
        let message = format!("broker {broker} is not responding");
        Err(Rejection::new(code, message))
    };
    or(response, expired).await
}

/// Parses JSON, on another thread if it is large.
pub(crate) async fn parse<T: DeserializeOwned + Send + 'static>(
    text: String,
) -> serde_json::Result<T> {
    offload(text.len() / ITEM_LEN, move || serde_json::from_str(&text)).await
}

pub(crate) fn json(message: &impl Serialize) -> String {
    serde_json::to_string(message).expect("all map keys are strings")
}
