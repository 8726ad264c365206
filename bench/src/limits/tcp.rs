//! The limits of TCP on loopback, without TLS, for loads that use the Kafka protocol.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use super::{Item, Probe};
use crate::measure::Latencies;

const CHUNK_LEN: usize = 256 << 10;
const MESSAGE_LEN: usize = 1 << 10;

pub(super) fn stream(time: Duration) -> io::Result<Item> {
    let mut client = connect(|mut server| {
        let chunk = vec![1; CHUNK_LEN];
        while server.write_all(&chunk).is_ok() {}
    })?;
    let (mut chunk, mut count, start) = (vec![0; CHUNK_LEN], 0, Instant::now());
    while count == 0 || start.elapsed() < time {
        client.read_exact(&mut chunk)?;
        count += 1;
    }
    Ok(Item::rate(
        Probe::TcpStream,
        count,
        count * CHUNK_LEN as u64,
        start.elapsed(),
    ))
}

pub(super) fn round_trips(time: Duration) -> io::Result<Item> {
    let mut client = connect(|mut server| {
        let mut message = [0; MESSAGE_LEN];
        while server.read_exact(&mut message).is_ok() && server.write_all(&message).is_ok() {}
    })?;
    let (mut message, mut latencies, start) =
        ([1; MESSAGE_LEN], Latencies::default(), Instant::now());
    while latencies.count() == 0 || start.elapsed() < time {
        let sent = Instant::now();
        client.write_all(&message)?;
        client.read_exact(&mut message)?;
        latencies.record(sent.elapsed());
    }
    Ok(Item::latency(Probe::TcpRoundTrip, &latencies))
}

/// Connects to a thread that runs `serve`, which must return when the connection closes.
fn connect(serve: fn(TcpStream)) -> io::Result<TcpStream> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let client = TcpStream::connect(listener.local_addr()?)?;
    let (server, _) = listener.accept()?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    thread::Builder::new().spawn(move || serve(server))?;
    Ok(client)
}
