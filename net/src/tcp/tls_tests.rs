//! Tests the TLS layer against a rustls client. A Unix socket pair connects them, because its
//! buffering does not depend on timing.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use bytes::{Bytes, BytesMut};
use millrace_testkit::allocator::{Counting, allocated_bytes, live_bytes};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConnection, SupportedProtocolVersion};
use socket2::SockRef;

use super::socket::SENDS;
use super::{Room, Rope, TcpSocket, TlsLayer};
use crate::tls::TlsOptions;
use crate::tls::tests::handshakes::{client, load};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

const MIB: usize = 1 << 20;

struct Pair {
    client: ClientConnection,
    wire: UnixStream,
    server: TlsLayer,
    socket: TcpSocket,
    /// Bytes that the server has allocated.
    allocated: usize,
}

impl Pair {
    fn new(version: &'static SupportedProtocolVersion, send_buffer: usize) -> Self {
        let (wire, socket) = UnixStream::pair().unwrap();
        wire.set_nonblocking(true).unwrap();
        SockRef::from(&socket)
            .set_send_buffer_size(send_buffer)
            .unwrap();
        let identity = load(&TlsOptions::default()).unwrap();
        let mut pair = Self {
            client: client(version, None).unwrap(),
            wire,
            server: TlsLayer::begin(&identity, BytesMut::new()).unwrap(),
            socket: TcpStream::from(OwnedFd::from(socket)).into(),
            allocated: 0,
        };
        pair.client.set_buffer_limit(None);
        for _ in 0..2 {
            pair.request(&[]);
            pair.client_reads(&mut Vec::new());
        }
        assert!(!pair.client.is_handshaking());
        pair
    }

    fn encrypt(&mut self, plain: &[u8]) -> Vec<u8> {
        self.client.writer().write_all(plain).unwrap();
        let mut records = Vec::new();
        while self.client.wants_write() {
            self.client.write_tls(&mut records).unwrap();
        }
        records
    }

    /// Sends `records`, and lets the server read all plaintext, `len` bytes at a time.
    fn deliver(&mut self, records: &[u8], of: &mut BytesMut, len: usize) {
        self.wire.write_all(records).unwrap();
        let before = allocated_bytes();
        while let Some(read) = self.server.read(&self.socket, [Room { of, len }]).unwrap() {
            assert!(read > 0);
        }
        self.allocated += allocated_bytes() - before;
    }

    fn request(&mut self, plain: &[u8]) {
        let records = self.encrypt(plain);
        let mut read = BytesMut::with_capacity(plain.len() + 1);
        self.wire.write_all(&records).unwrap();
        let (before, len) = (allocated_bytes(), 8 << 10);
        // Like a Kafka connection, stop at the first short read.
        while self
            .server
            .read(&self.socket, [Room { of: &mut read, len }])
            .unwrap()
            == Some(len)
        {}
        self.allocated += allocated_bytes() - before;
        assert!(read == plain);
    }

    fn respond(&mut self, plain: &Bytes) {
        let (mut rope, mut read, mut written) = (Rope::default(), Vec::new(), 0);
        rope.push(plain.clone());
        while !rope.is_empty() {
            let before = allocated_bytes();
            let progress = self.server.write(&self.socket, &mut rope).unwrap();
            self.allocated += allocated_bytes() - before;
            assert!(progress > 0, "a client that reads must not look stalled");
            written += progress;
            self.client_reads(&mut read);
        }
        assert_eq!(written, plain.len());
        assert!(read == *plain);
    }

    fn client_reads(&mut self, plain: &mut Vec<u8>) {
        while self.client.read_tls(&mut self.wire).is_ok() {
            self.client.process_new_packets().unwrap();
            self.client.reader().read_to_end(plain).unwrap_err();
        }
    }

    /// Returns the server's allocated KiB and its sends for 1 MiB in messages of `len` bytes.
    fn cost(&mut self, len: usize, exchange: impl Fn(&mut Self, &Bytes)) -> (usize, usize) {
        let message = random(0, len);
        exchange(self, &message);
        let before = (self.allocated, SENDS.get());
        (0..MIB / len).for_each(|_| exchange(self, &message));
        ((self.allocated - before.0) >> 10, SENDS.get() - before.1)
    }
}

fn random(seed: u64, len: usize) -> Bytes {
    let mut bytes = vec![0; len];
    fastrand::Rng::with_seed(seed).fill(&mut bytes);
    bytes.into()
}

#[test]
fn only_rustls_allocates_and_a_mebibyte_takes_four_sends() {
    let mut pair = Pair::new(&TLS13, MIB);
    let costs = [
        pair.cost(1 << 10, |pair, message| pair.request(message)),
        pair.cost(64 << 10, |pair, message| pair.request(message)),
        pair.cost(256 << 10, Pair::respond),
    ];
    assert_eq!(costs, [(1024, 0), (1024, 0), (1025, 4)]);
}

#[test]
fn an_idle_connection_holds_no_buffer() {
    let mut pair = Pair::new(&TLS13, 16 << 10);
    pair.request(&random(1, 100_000));
    pair.respond(&random(2, MIB));
    let before = live_bytes();
    drop(pair.server);
    let held = before - live_bytes();
    assert!(held < 8 << 10, "{held}");
}

#[test]
fn responses_survive_partial_sends() {
    for version in [&TLS12, &TLS13] {
        for send_buffer in [4 << 10, 50_000, 150_000] {
            let mut pair = Pair::new(version, send_buffer);
            for len in [1, 64 << 10, 128 << 10, MIB + 1] {
                pair.respond(&random(3, len));
            }
        }
    }
}

#[test]
fn connections_share_buffers_and_change_threads_within_a_record() {
    let mut rng = fastrand::Rng::with_seed(4);
    let connect = |seed| {
        let mut pair = Pair::new(if seed % 2 == 0 { &TLS12 } else { &TLS13 }, MIB);
        let plain = random(seed, MIB / 2);
        let records = Bytes::from(pair.encrypt(&plain));
        (pair, records, plain, BytesMut::with_capacity(MIB))
    };
    let mut connections: Vec<_> = (0..6).map(connect).collect();
    while !connections.is_empty() {
        let at = rng.usize(..connections.len());
        let (pair, records, plain, read) = &mut connections[at];
        let most = if rng.bool() { 100 } else { 100_000 };
        let part = records.split_to(rng.usize(1..most).min(records.len()));
        let len = rng.usize(100..40_000);
        match rng.u8(..4) {
            0 => std::thread::scope(|scope| drop(scope.spawn(|| pair.deliver(&part, read, len)))),
            _ => pair.deliver(&part, read, len),
        }
        if records.is_empty() {
            assert!(read[..] == plain[..]);
            connections.swap_remove(at);
        }
    }
}
