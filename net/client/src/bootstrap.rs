//! Bootstrap brokers: a comma-separated list, as in Kafka's `bootstrap.servers`.
//!
//! Host names are resolved again whenever no known broker address responds, because the addresses
//! may have changed.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _};
use std::str::FromStr;

use millrace_wire::DEFAULT_PORT;
use tokio::sync::oneshot;

use crate::ClientError;

/// A host and its native protocol port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Bootstrap {
    pub(crate) host: String,
    port: u16,
}

impl Bootstrap {
    /// Parses `host:port,host,...`.
    pub(crate) fn parse_list(brokers: &str) -> Result<Vec<Self>, ClientError> {
        let entries = brokers.split(',').map(str::trim);
        let list: Vec<Self> = entries
            .filter(|broker| !broker.is_empty())
            .map(Self::from_str)
            .collect::<Result<_, _>>()?;
        match list.is_empty() {
            true => Err(ClientError::Options {
                name: "brokers",
                reason: "no broker is specified; use host:port".to_owned(),
            }),
            false => Ok(list),
        }
    }

    /// Resolves the host. IPv4 addresses come first because brokers listen on IPv4 by default.
    pub(crate) async fn resolve(&self) -> Result<Vec<SocketAddr>, ClientError> {
        if let Ok(ip) = self.host.parse() {
            return Ok(vec![SocketAddr::new(reachable(ip), self.port)]);
        }
        if self.host.eq_ignore_ascii_case("localhost") {
            // Ignore the hosts file and try both: the broker may listen on either.
            let loopback: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
            return Ok(loopback.map(|ip| SocketAddr::new(ip, self.port)).into());
        }
        let unknown = |reason: String| ClientError::UnknownHost {
            host: self.host.clone(),
            reason,
        };
        // The system resolver blocks, and the runtime may have only one thread.
        let (sender, receiver) = oneshot::channel();
        let target = (self.host.clone(), self.port);
        let lookup = move || {
            let resolved = target.to_socket_addrs().map(Iterator::collect::<Vec<_>>);
            // The caller may have stopped waiting.
            let _ = sender.send(resolved);
        };
        std::thread::Builder::new()
            .name("resolver".to_owned())
            .spawn(lookup)
            .map_err(|error| unknown(error.to_string()))?;
        let resolved = receiver
            .await
            .map_err(|_| unknown("the resolver did not respond".to_owned()))?;
        let mut addresses = resolved.map_err(|error| unknown(error.to_string()))?;
        addresses.sort_by_key(|address| !address.is_ipv4());
        addresses.dedup();
        match addresses.is_empty() {
            true => Err(unknown("no address was found".to_owned())),
            false => Ok(addresses),
        }
    }
}

impl FromStr for Bootstrap {
    type Err = ClientError;

    /// Parses `host:port`, `host`, `:port`, `[v6]:port`, `[v6]` or a bare IPv6 address. A scheme
    /// prefix, as in Kafka's listeners, is ignored.
    fn from_str(text: &str) -> Result<Self, ClientError> {
        let invalid = |reason: &str| ClientError::Options {
            name: "brokers",
            reason: format!("'{text}' is not a valid broker address: {reason}"),
        };
        let broker = text
            .rsplit("://")
            .next()
            .unwrap_or(text)
            .trim_end_matches('/');
        if broker.parse::<Ipv6Addr>().is_ok() {
            return Ok(Self {
                host: broker.to_owned(),
                port: DEFAULT_PORT,
            });
        }
        let (host, port) = match broker.strip_prefix('[') {
            Some(rest) => {
                let (host, rest) = rest
                    .split_once(']')
                    .ok_or_else(|| invalid("a ']' is missing"))?;
                host.parse::<Ipv6Addr>()
                    .map_err(|_| invalid("there is no IPv6 address between [ and ]"))?;
                (host, rest.strip_prefix(':'))
            }
            None => match broker.split_once(':') {
                Some((host, port)) => (host, Some(port)),
                None => (broker, None),
            },
        };
        let port = match port {
            None => DEFAULT_PORT,
            Some(port) => port
                .parse()
                .ok()
                .filter(|port| *port != 0)
                .ok_or_else(|| invalid("the port must be a number from 1 to 65535"))?,
        };
        if host.contains(char::is_whitespace) {
            return Err(invalid("the host must not contain whitespace"));
        }
        let host = match host {
            "" | "*" => "localhost",
            host => host,
        };
        Ok(Self {
            host: host.to_owned(),
            port,
        })
    }
}

/// Resolves a broker list to addresses, in the order that [`crate::Client::connect_to`] tries them.
///
/// # Errors
/// [`ClientError::UnknownHost`], [`ClientError::Options`].
pub async fn broker_addresses(brokers: &str) -> Result<Vec<SocketAddr>, ClientError> {
    let mut addresses = Vec::new();
    for broker in Bootstrap::parse_list(brokers)? {
        addresses.extend(broker.resolve().await?);
    }
    Ok(addresses)
}

/// Maps the unspecified address to loopback, because users copy `0.0.0.0` from a broker's listen
/// address.
fn reachable(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn common_broker_address_forms_are_parsed() {
        let cases = [
            ("b1.example.com:9000", "b1.example.com", 9000),
            ("b1.example.com", "b1.example.com", 9644),
            ("localhost:9644", "localhost", 9644),
            (":9000", "localhost", 9000),
            ("*:9000", "localhost", 9000),
            ("PLAINTEXT://h:1", "h", 1),
            ("127.0.0.1", "127.0.0.1", 9644),
            ("[::1]:9000", "::1", 9000),
            ("[::1]", "::1", 9644),
            ("::1", "::1", 9644),
        ];
        for (text, host, port) in cases {
            let host = host.to_owned();
            assert_eq!(
                text.parse::<Bootstrap>().unwrap(),
                Bootstrap { host, port },
                "{text}"
            );
        }
        for text in [
            "h:port", "h:70000", "h:0", "h:1:2", "[::1", "[h]:1", "a b:1",
        ] {
            assert!(text.parse::<Bootstrap>().is_err(), "{text}");
        }
        assert_eq!(Bootstrap::parse_list("a:1, b:2,,c").unwrap().len(), 3);
        assert!(Bootstrap::parse_list(" , ").is_err());
    }

    #[tokio::test]
    async fn ip_addresses_need_no_lookup() {
        let broker: Bootstrap = "0.0.0.0:7".parse().unwrap();
        let local: SocketAddr = "127.0.0.1:7".parse().unwrap();
        assert_eq!(broker.resolve().await.unwrap(), [local]);
        let broker: Bootstrap = "localhost:7".parse().unwrap();
        let resolved = broker.resolve().await.unwrap();
        assert!(
            resolved.iter().all(|address| address.ip().is_loopback()),
            "{resolved:?}"
        );
    }
}
