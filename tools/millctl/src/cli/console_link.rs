//! `millctl console-link`: prints the URL of a page in the web console.

use std::net::{IpAddr, SocketAddr};

use clap::Args;
use millrace_client::Client;
use serde::Serialize;

use super::connect::failure;
use super::exit::{Exit, Failure};
use super::output::{Output, note};

#[derive(Debug, Args)]
pub(super) struct ConsoleLink {
    /// The page to link to: topic:orders, group:billing, or record:orders/3@17 for offset 17 of
    /// partition 3. Defaults to the start page.
    #[arg(value_name = "WHAT", value_parser = parse_page)]
    page: Option<Page>,
}

/// A page's path relative to the console's root.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Page(String);

fn parse_page(text: &str) -> Result<Page, String> {
    let page = match text.split_once(':') {
        Some(("topic", name)) if !name.is_empty() => {
            Some(format!("topics/{}", percent_encode(name)))
        }
        Some(("group", name)) if !name.is_empty() => {
            Some(format!("group?id={}", percent_encode(name)))
        }
        Some(("record", location)) => record(location),
        _ => None,
    };
    let expected = "expected topic:NAME, group:NAME or record:TOPIC/PARTITION@OFFSET";
    page.map(Page).ok_or_else(|| expected.to_owned())
}

fn record(location: &str) -> Option<String> {
    let (topic, location) = location.rsplit_once('/')?;
    let (partition, offset) = location.split_once('@')?;
    let (partition, offset): (u32, u64) = (partition.parse().ok()?, offset.parse().ok()?);
    let (topic, location) = (percent_encode(topic), format!("{partition}:{offset}"));
    Some(format!("topics/{topic}?from={location}&at={location}"))
}

/// Percent-encodes all bytes except the unreserved URL characters.
fn percent_encode(text: &str) -> String {
    let escaped = text.bytes().map(|byte| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => {
            char::from(byte).to_string()
        }
        byte => format!("%{byte:02X}"),
    });
    escaped.collect()
}

pub(super) async fn run(
    client: &Client,
    options: &ConsoleLink,
    output: &Output,
) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Link {
        link: String,
    }

    let address = client.observe("/console").await;
    let address = address.map_err(|error| failure(&error))?;
    let (scheme, address) = address.split_once("://").unwrap_or(("http", &address));
    let address: SocketAddr = address
        .trim()
        .parse()
        .map_err(|_| Failure::new(Exit::Other, format!("`{address}` is not a valid address")))?;
    let metadata = client.metadata(Some(&[])).await;
    let metadata = metadata.map_err(|error| failure(&error))?;
    let mut brokers = metadata.brokers.into_iter();
    let broker = brokers.find(|broker| broker.id == metadata.broker);
    let host = broker.and_then(|broker| broker.address).map(|it| it.0);
    let host = host.unwrap_or_else(|| address.ip().to_string());
    let is_local = host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) || host == "localhost";
    if address.ip().is_loopback() && !is_local {
        note(&format!(
            "the console listens only on the broker's loopback address; forward it with `ssh -L \
             {port}:{address} {host}`",
            port = address.port()
        ));
    }
    let address = match address.ip().is_unspecified() {
        true if host.contains(':') => format!("[{host}]:{}", address.port()),
        true => format!("{host}:{}", address.port()),
        false => address.to_string(),
    };
    let page = options.page.as_ref().map_or("", |Page(page)| page);
    let link = Link {
        link: format!("{scheme}://{address}/ui/{page}"),
    };
    output.result(&link, |link| link.link.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_has_its_path() {
        for (text, path) in [
            ("topic:orders", "topics/orders"),
            ("group:a b/<c>", "group?id=a%20b%2F%3Cc%3E"),
            ("record:orders/3@17", "topics/orders?from=3:17&at=3:17"),
        ] {
            assert_eq!(parse_page(text), Ok(Page(path.to_owned())));
        }
        for invalid in ["", "topic:", "orders", "record:orders/3", "record:orders@3"] {
            assert!(parse_page(invalid).is_err(), "{invalid}");
        }
    }
}
