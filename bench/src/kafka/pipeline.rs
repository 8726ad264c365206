//! A connection with several Produce requests in flight.

use std::convert::Infallible;

use millrace_kafka::{ApiKey, ProduceRequest, ProduceResponse};
use tokio::sync::mpsc;

use super::connection::{Call, Frames, REQUEST_TIMEOUT, decode, encode, write};
use super::{Cluster, KafkaError};

/// The last Produce version in which the client adds partitions to a transaction itself (KIP-890).
const MAX_VERSION: i16 = 11;

/// Sends `requests` to a broker and passes on the responses in order, until the connection fails.
/// A request with `acks=0` yields `None` once it is written.
pub(crate) async fn pipeline(
    cluster: &Cluster,
    address: &str,
    mut requests: mpsc::UnboundedReceiver<ProduceRequest>,
    respond: impl Fn(Option<ProduceResponse>),
) -> Result<Infallible, KafkaError> {
    let connection = cluster.connect(address).await?;
    let version = connection.version(ApiKey::Produce)?.min(MAX_VERSION);
    let (mut reader, mut writer) = (connection.reader, connection.writer);
    let (sent, mut in_flight) = mpsc::unbounded_channel();
    let writing = async {
        let mut correlation = 0_i32;
        while let Some(request) = requests.recv().await {
            correlation = correlation.wrapping_add(1);
            let has_response = request.acks != 0;
            if has_response {
                let _ = sent.send(correlation); // The receiver lives as long as this function.
            }
            write(
                &mut writer,
                &mut encode(&request.into(), version, correlation)?,
                address,
            )
            .await?;
            if !has_response {
                respond(None);
            }
        }
        Err(KafkaError::Closed)
    };
    let reading = async {
        let mut frames = Frames::default();
        while let Some(correlation) = in_flight.recv().await {
            let frame = tokio::time::timeout(REQUEST_TIMEOUT, frames.next(&mut reader, address));
            let frame = frame.await.map_err(|_| KafkaError::TimedOut("Produce"))??;
            let response = decode(ApiKey::Produce, version, correlation, frame)?;
            respond(Some(ProduceRequest::response(response)));
        }
        Err(KafkaError::Closed)
    };
    tokio::select! {
        failed = writing => failed,
        failed = reading => failed,
    }
}
