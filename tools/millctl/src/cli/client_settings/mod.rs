//! `millctl quota` and `millctl subscription`, which share a request.

pub(super) mod quota;
pub(super) mod subscription;

use millrace_client::Client;
use millrace_console::client_settings::{ClientSettingsRequest, PATH};
use serde::de::DeserializeOwned;

use super::connect::failure;
use super::exit::{Exit, Failure};
use super::output::json;

/// Maximum characters of a name or value in a table.
const MAX_CELL_CHARS: usize = 200;

async fn send<T: DeserializeOwned>(
    client: &Client,
    request: &ClientSettingsRequest,
) -> Result<T, Failure> {
    let mismatch = || {
        let message = "the broker runs a release that does not support this command; upgrade it, or use Kafka's tools";
        Failure::new(Exit::Other, message)
    };
    match client.observe(format!("{PATH}{}", json(request))).await {
        Ok(text) => serde_json::from_str(&text).map_err(|_| mismatch()),
        Err(error)
            if error
                .to_string()
                .contains("unknown path `/client-settings`") =>
        {
            Err(mismatch())
        }
        Err(error) => Err(failure(&error)),
    }
}
