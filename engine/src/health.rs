//! Asks a broker, from another process, whether it takes work: what containers call again and again.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// A broker answers within milliseconds; one that takes longer does not serve.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// An answer is a few lines. What comes after these is not read.
const LONGEST_ANSWER: u64 = 64 << 10;

/// What a broker says of itself.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    /// Whether it takes work.
    pub(crate) ready: bool,
    /// Its words, for a person.
    pub(crate) text: String,
}

/// Asks `/readyz` at the address of a broker's pages.
///
/// # Errors
/// Nobody listens there, nobody answers in time, or the answer is not HTTP.
pub(crate) fn ask(pages: SocketAddr) -> io::Result<Answer> {
    let mut stream = TcpStream::connect_timeout(&pages, ANSWER_TIMEOUT)?;
    stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    stream.set_write_timeout(Some(ANSWER_TIMEOUT))?;
    let request = format!("GET /readyz HTTP/1.1\r\nHost: {pages}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut answer = Vec::new();
    stream.take(LONGEST_ANSWER).read_to_end(&mut answer)?;
    understand(&String::from_utf8_lossy(&answer))
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "this is no broker's page"))
}

fn understand(answer: &str) -> Option<Answer> {
    let (head, text) = answer.split_once("\r\n\r\n")?;
    let status = head.strip_prefix("HTTP/1.1 ")?.split(' ').next()?;
    Some(Answer {
        ready: status == "200",
        text: text.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn the_status_decides() {
        let answer = |status: &str| {
            understand(&format!(
                "HTTP/1.1 {status}\r\nContent-Length: 6\r\n\r\nready\n"
            ))
        };
        let ready = |ready| {
            Some(Answer {
                ready,
                text: "ready\n".to_owned(),
            })
        };
        assert_eq!(answer("200 OK"), ready(true));
        assert_eq!(answer("503 Service Unavailable"), ready(false));
    }

    #[test]
    fn what_is_no_page_is_no_answer() {
        for answer in ["", "HTTP/1.1 200 OK\r\n", "SSH-2.0-server\r\n\r\n"] {
            assert_eq!(understand(answer), None, "{answer:?}");
        }
    }
}
