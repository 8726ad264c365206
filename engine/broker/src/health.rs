//! The client side of `millrace health`, which containers run periodically to check a broker's
//! readiness.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Timeout of the check. A healthy broker responds within milliseconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of response bytes read. A normal response has a few lines.
const MAX_RESPONSE_BYTES: u64 = 64 << 10;

/// A broker's readiness response.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Readiness {
    /// Whether the broker is ready to serve requests.
    pub(crate) ready: bool,
    /// The human-readable response body.
    pub(crate) text: String,
}

/// Requests `/readyz` from a broker's HTTP address.
///
/// # Errors
/// The connection fails, the request times out, or the response is not HTTP.
pub(crate) fn fetch_readiness(http_address: SocketAddr) -> io::Result<Readiness> {
    let mut stream = TcpStream::connect_timeout(&http_address, RESPONSE_TIMEOUT)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
    let request =
        format!("GET /readyz HTTP/1.1\r\nHost: {http_address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut response = Vec::new();
    stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut response)?;
    parse_response(&String::from_utf8_lossy(&response)).ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            "the response is not from a broker",
        )
    })
}

fn parse_response(response: &str) -> Option<Readiness> {
    let (head, text) = response.split_once("\r\n\r\n")?;
    let status = head.strip_prefix("HTTP/1.1 ")?.split(' ').next()?;
    Some(Readiness {
        ready: status == "200",
        text: text.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn the_http_status_determines_readiness() {
        let respond = |status: &str| {
            parse_response(&format!(
                "HTTP/1.1 {status}\r\nContent-Length: 6\r\n\r\nready\n"
            ))
        };
        let ready = |ready| {
            Some(Readiness {
                ready,
                text: "ready\n".to_owned(),
            })
        };
        assert_eq!(respond("200 OK"), ready(true));
        assert_eq!(respond("503 Service Unavailable"), ready(false));
    }

    #[test]
    fn an_invalid_page_is_not_a_response() {
        for response in ["", "HTTP/1.1 200 OK\r\n", "SSH-2.0-server\r\n\r\n"] {
            assert_eq!(parse_response(response), None, "{response:?}");
        }
    }
}
