//! The brokers that `hist`, `slow` and `top` cover.

use clap::Args;
use millrace_client::{Client, ClientError};
use millrace_model::ErrorCode;

use super::connect::failure;
use super::exit::{Exit, Failure};

/// The warning for a report from a broker that cannot merge the cluster.
pub(super) const EARLIER_RELEASE: &str =
    "Covers only the connected broker, because it runs an earlier release";

#[derive(Clone, Copy, Debug, Default, Args)]
pub(super) struct Scope {
    /// Show only the broker with this ID, instead of all brokers.
    #[arg(long, value_name = "ID")]
    pub(super) broker_id: Option<u32>,
    /// Show only the connected broker, instead of all brokers.
    #[arg(long, conflicts_with = "broker_id")]
    pub(super) local: bool,
}

/// A diagnostic page.
pub(super) struct Report {
    pub(super) text: String,
    /// Whether it is from an earlier release, and covers only the connected broker.
    pub(super) is_earlier_release: bool,
}

impl Scope {
    pub(super) const fn is_cluster(self) -> bool {
        self.broker_id.is_none() && !self.local
    }

    /// Fetches a page for the selected brokers. `path` must already have a query.
    pub(super) async fn fetch(self, client: &Client, path: &str) -> Result<Report, Failure> {
        let brokers = match self.broker_id {
            Some(id) => id.to_string(),
            None if self.local => "local".to_owned(),
            None => "all".to_owned(),
        };
        let mut response = client.observe(format!("{path}&brokers={brokers}")).await;
        let is_earlier_release = response.as_ref().is_err_and(|error| {
            error.code() == ErrorCode::InvalidRequest
                && error.to_string().contains("`brokers` is not")
        });
        if is_earlier_release {
            if self.broker_id.is_some() {
                let message = "the connected broker runs an earlier release, which does not support --broker-id";
                return Err(Failure::new(Exit::Other, message));
            }
            response = client.observe(path).await;
        }
        let text = response.map_err(|error| self.failure(error))?;
        Ok(Report {
            text,
            is_earlier_release,
        })
    }

    /// Omits the error code and its advice if they would not apply to the selected broker.
    fn failure(self, error: ClientError) -> Failure {
        match (self.broker_id, error.code(), error) {
            (Some(_), ErrorCode::UnknownServerError, ClientError::Broker { message, .. }) => {
                Failure::new(Exit::Connection, message)
            }
            (Some(_), ErrorCode::UnknownTopicOrPartition, ClientError::Broker { message, .. }) => {
                Failure::not_found(message)
            }
            (.., error) => failure(&error),
        }
    }
}
