//! Reads a diagnostic page from one broker, or from all brokers concurrently.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_client::{Client, ClientError};
use millrace_model::{BrokerId, ErrorCode};
use millrace_wire::BrokerInfo;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::connect::{failure, is_permission_error, listed_broker_failure};
use super::exit::Failure;
use super::output::Output;

/// Prints a page of the given broker, or else of the connected one.
pub(super) async fn print(
    client: &Client,
    broker_id: Option<u32>,
    path: String,
    output: &Output,
) -> Result<(), Failure> {
    let mut text = match broker_id.map(BrokerId) {
        None => client.observe(path).await.map_err(|it| failure(&it))?,
        Some(id) => {
            let metadata = client.metadata(Some(&[])).await;
            let brokers = metadata.map_err(|error| failure(&error))?.brokers;
            if brokers.iter().all(|it| it.id != id) {
                return Err(Failure::not_found(format!("there is no broker {id}")));
            }
            let page = client.observe_at(id, path).await;
            page.map_err(|error| listed_broker_failure(id, &error))?
        }
    };
    if !text.ends_with('\n') {
        text.push('\n');
    }
    output.bytes(text.as_bytes())
}

/// Fails only if the user lacks permission. Other errors are part of the reports.
pub(super) async fn collect<T: DeserializeOwned>(
    client: &Client,
    brokers: &[BrokerInfo],
    path: &'static str,
    limit: Duration,
) -> Result<BTreeMap<u32, Result<T, String>>, Failure> {
    let mut requests = JoinSet::new();
    for broker in brokers {
        let (client, id) = (client.clone(), broker.id);
        requests.spawn(async move { (id, timeout(limit, client.observe_at(id, path)).await) });
    }
    let mut reports = BTreeMap::new();
    for (id, response) in requests.join_all().await {
        let report = match response {
            Ok(Ok(text)) => {
                serde_json::from_str(&text).map_err(|error| format!("invalid report: {error}"))
            }
            Ok(Err(error)) => Err(reason(&error)?),
            Err(_) => Err(format!("it did not answer within {limit:?}")),
        };
        reports.insert(id.0, report);
    }
    Ok(reports)
}

fn reason(error: &ClientError) -> Result<String, Failure> {
    let (ClientError::Broker { code, .. } | ClientError::Refused { code, .. }) = error else {
        return Ok(error.to_string());
    };
    match *code {
        code if is_permission_error(code) => Err(failure(error)),
        ErrorCode::InvalidRequest => Ok("it runs an older release".to_owned()),
        ErrorCode::BrokerIdNotRegistered => Ok("it is stopped or fenced".to_owned()),
        _ => Ok(error.to_string()),
    }
}
