//! Tests the broker's metrics over HTTP.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use crate::rig::Rig;

/// Returns the body of `/metrics`.
pub(crate) fn metrics(rig: &Rig) -> String {
    let mut http = TcpStream::connect(rig.broker().http().unwrap()).unwrap();
    http.write_all(b"GET /metrics HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
        .unwrap();
    let mut text = String::new();
    http.read_to_string(&mut text).unwrap();
    text
}

/// Sums the metric lines with this prefix over all shards.
pub(crate) fn metric(rig: &Rig, name: &str) -> u64 {
    let text = metrics(rig);
    let lines = text.lines().filter(|line| line.starts_with(name));
    lines
        .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
        .sum()
}
