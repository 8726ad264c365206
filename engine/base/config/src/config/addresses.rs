//! Parsing of listener and advertised addresses.
//!
//! As in Kafka, a listener with no host, `*` or `0.0.0.0` listens on all addresses of the host,
//! including IPv6. A host name is resolved when the value is parsed, and one address is used,
//! preferring IPv4.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _};

use super::value::{Expected, Setting, is_none};

/// URL schemes accepted before an address. Kafka listeners have the protocol name in this position.
const SCHEMES: [&str; 3] = ["plaintext", "http", "quic"];

impl Setting for SocketAddr {
    fn parse(text: &str) -> Result<Self, Expected> {
        listen_address(text)
    }

    fn text(&self) -> String {
        self.to_string()
    }
}

/// An address to listen on, or `none`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listener(pub Option<SocketAddr>);

impl Setting for Listener {
    fn parse(text: &str) -> Result<Self, Expected> {
        if is_none(text) {
            return Ok(Self(None));
        }
        listen_address(text)
            .map(|address| Self(Some(address)))
            .map_err(|expected| format!("none, or {expected}").into())
    }

    fn text(&self) -> String {
        self.0
            .map_or_else(|| "none".to_owned(), |address| address.to_string())
    }
}

fn listen_address(text: &str) -> Result<SocketAddr, Expected> {
    const EXPECTED: &str = "an address and a port, for example 0.0.0.0:{port}, [::1]:{port}, localhost:{port} or :{port}";
    let invalid = |reason: String| -> Expected { format!("{EXPECTED}; {reason}").into() };
    let text = without_scheme(text).map_err(invalid)?;
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    if text.contains(',') {
        return Err(invalid("only one address can be listened on".to_owned()));
    }
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let (host, port) = match text.rsplit_once(':') {
        None if is_number => ("", text),
        None if text.is_empty() => return Err(EXPECTED.into()),
        None => return Err(invalid(format!("`{text}` has no port"))),
        Some(_) if text.parse::<Ipv6Addr>().is_ok() => {
            let reason = format!("an IPv6 address must be in brackets: [{text}]:{{port}}");
            return Err(invalid(reason));
        }
        Some(parts) => parts,
    };
    let port = port_number(port).map_err(invalid)?;
    match host {
        "" | "*" => Ok((Ipv4Addr::UNSPECIFIED, port).into()),
        _ => resolve(host, port).map_err(invalid),
    }
}

/// Strips an accepted scheme such as `PLAINTEXT://`.
fn without_scheme(text: &str) -> Result<&str, String> {
    let Some((scheme, address)) = text.split_once("://") else {
        return Ok(text);
    };
    match SCHEMES
        .iter()
        .any(|known| known.eq_ignore_ascii_case(scheme))
    {
        true => Ok(address.trim_end_matches('/')),
        false => Err(format!(
            "`{scheme}://` is not supported here: Kafka's protocols belong in listeners, and HTTPS in https.enable"
        )),
    }
}

fn port_number(text: &str) -> Result<u16, String> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    let port = text.parse().ok().filter(|_| digits);
    port.ok_or_else(|| match text {
        "" => "there is no port after the colon".to_owned(),
        _ => format!("`{text}` is not a port: use a number from 1 to 65535, or 0 for a free one"),
    })
}

fn resolve(host: &str, port: u16) -> Result<SocketAddr, String> {
    let resolved = (host, port).to_socket_addrs();
    let unknown = |reason: String| format!("cannot resolve the host `{host}`{reason}");
    let addresses: Vec<SocketAddr> = resolved
        .map_err(|error| unknown(format!(" ({error})")))?
        .collect();
    let ipv4 = addresses.iter().find(|address| address.is_ipv4());
    let resolved = ipv4.or(addresses.first()).copied();
    resolved.ok_or_else(|| unknown(String::new()))
}

/// A host name or address with a port, or `none`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advertised(pub Option<(String, u16)>);

impl Setting for Advertised {
    fn parse(text: &str) -> Result<Self, Expected> {
        const EXPECTED: &str = "a host and a port that clients can reach, for example broker-1.example.com:{port}, or none";
        if is_none(text) {
            return Ok(Self(None));
        }
        let address = without_scheme(text).map_err(|reason| format!("{EXPECTED}; {reason}"))?;
        host_and_port(address)
            .map(|endpoint| Self(Some(endpoint)))
            .ok_or(EXPECTED.into())
    }

    fn text(&self) -> String {
        match &self.0 {
            None => "none".to_owned(),
            Some((host, port)) => host_and_port_text(host, *port),
        }
    }
}

/// Splits `text` into a host name or IP address (without brackets) and a port.
pub(super) fn host_and_port(text: &str) -> Option<(String, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let port = port.parse().ok().filter(|port| *port != 0)?;
    let bare = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    let is_legal = |host: &str| {
        !host.is_empty() && !host.contains(|c: char| c.is_whitespace() || c.is_control())
    };
    match bare {
        Some(v6) if v6.parse::<Ipv6Addr>().is_ok() => Some((v6.to_owned(), port)),
        None if is_legal(host) && !host.contains([':', '[', ']', '@', ',']) => {
            Some((host.to_owned(), port))
        }
        _ => None,
    }
}

/// Parses an advertised Kafka address. As in Kafka, the host may be empty for this machine, and the
/// port 0 for the bound one.
pub(super) fn advertised_address(text: &str) -> Option<(String, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let port = port_number(port).ok()?;
    match host {
        "" => Some((String::new(), port)),
        _ => host_and_port(&format!("{host}:1")).map(|(host, _)| (host, port)),
    }
}

/// Formats a host and port. The inverse of [`host_and_port`].
pub(super) fn host_and_port_text(host: &str, port: u16) -> String {
    match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn common_listener_spellings_are_accepted() {
        for (text, address) in [
            ("127.0.0.1:9092", "127.0.0.1:9092"),
            ("localhost:9092", "127.0.0.1:9092"),
            (":9092", "0.0.0.0:9092"),
            ("*:9092", "0.0.0.0:9092"),
            ("9092", "0.0.0.0:9092"),
            ("PLAINTEXT://0.0.0.0:9092", "0.0.0.0:9092"),
            ("PLAINTEXT://:9092", "0.0.0.0:9092"),
            ("plaintext://localhost:9092", "127.0.0.1:9092"),
            ("http://127.0.0.1:9645/", "127.0.0.1:9645"),
            ("[::]:9092", "[::]:9092"),
            ("[::1]:0", "[::1]:0"),
        ] {
            let listener = Listener::parse(text).unwrap();
            assert_eq!(listener.text(), address, "{text}");
            assert_eq!(SocketAddr::parse(text), Ok(listener.0.unwrap()), "{text}");
        }
        for text in ["none", "None"] {
            assert_eq!(Listener::parse(text), Ok(Listener(None)));
        }
    }

    #[test]
    fn an_invalid_address_reports_the_cause() {
        let long = format!("{}:9092", "a".repeat(300));
        for (text, reason) in [
            ("", "expected none, or an address and a port"),
            ("localhost", "`localhost` has no port"),
            ("localhost:", "no port after the colon"),
            ("localhost:kafka", "`kafka` is not a port"),
            ("localhost:70000", "`70000` is not a port"),
            ("localhost:+1", "`+1` is not a port"),
            ("70000", "`70000` is not a port"),
            ("::1", "must be in brackets: [::1]:{port}"),
            ("SSL://:9092", "`SSL://` is not supported"),
            (":9092,:9093", "only one address"),
            (long.as_str(), "cannot resolve the host"),
        ] {
            let error = Listener::parse(text).unwrap_err();
            assert!(
                format!("expected {error}").contains(reason),
                "{text}: {error}"
            );
        }
    }

    #[test]
    fn a_host_and_port_is_a_name_or_an_address() {
        let advertised = |host: &str, port| Ok(Advertised(Some((host.to_owned(), port))));
        assert_eq!(Advertised::parse("none"), Ok(Advertised(None)));
        assert_eq!(
            Advertised::parse("kafka.local:9092"),
            advertised("kafka.local", 9092)
        );
        assert_eq!(Advertised::parse("10.0.0.1:1"), advertised("10.0.0.1", 1));
        assert_eq!(
            Advertised::parse("PLAINTEXT://localhost:9092"),
            advertised("localhost", 9092)
        );
        assert_eq!(Advertised::parse("[::1]:9092"), advertised("::1", 9092));
        for text in ["none", "kafka.local:9092", "[::1]:9092"] {
            assert_eq!(Advertised::parse(text).unwrap().text(), text);
        }
        for text in [
            "", "host", ":9092", "host:0", "host:x", "::1:9092", "[x]:1", "a b:1",
        ] {
            assert!(Advertised::parse(text).is_err(), "{text}");
        }
    }
}
