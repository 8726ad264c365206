//! Tests the TLS layer against a rustls client. A Unix socket pair connects them, because its
//! buffering does not depend on timing.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod mutation;
mod protocol;
mod readiness;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use bytes::{Bytes, BytesMut};
use millrace_testkit::allocator::{CountingAllocator, allocated_bytes, live_bytes};
use rustls::crypto::ring::ALL_CIPHER_SUITES;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConnection, SupportedProtocolVersion};
use socket2::SockRef;

use crate::tcp::socket::SENDS;
use crate::tcp::{ReadBuffer, Rope, TcpSocket, TlsLayer};
use crate::tls::tests::handshakes::{client, load, load_with_suite};
use crate::tls::{TcpIdentity, TlsOptions};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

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
        let identity = load(&TlsOptions::default()).unwrap();
        Self::start(&identity, version, send_buffer).establish()
    }

    /// Returns one pair for each cipher suite, before the handshake.
    fn for_each_suite(send_buffer: usize) -> impl Iterator<Item = Self> {
        ALL_CIPHER_SUITES.iter().map(move |suite| {
            Self::start(
                &load_with_suite(suite.suite()),
                suite.version(),
                send_buffer,
            )
        })
    }

    fn start(
        identity: &TcpIdentity,
        version: &'static SupportedProtocolVersion,
        send_buffer: usize,
    ) -> Self {
        let (wire, socket) = UnixStream::pair().unwrap();
        wire.set_nonblocking(true).unwrap();
        SockRef::from(&socket)
            .set_send_buffer_size(send_buffer)
            .unwrap();
        let mut pair = Self {
            client: client(version, None).unwrap(),
            wire,
            server: TlsLayer::start(identity, BytesMut::new()).unwrap(),
            socket: TcpStream::from(OwnedFd::from(socket)).into(),
            allocated: 0,
        };
        pair.client.set_buffer_limit(None);
        pair
    }

    fn establish(mut self) -> Self {
        for _ in 0..2 {
            self.request(&[]);
            self.read_at_client(&mut Vec::new());
        }
        assert!(!self.client.is_handshaking());
        self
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
    fn deliver(&mut self, records: &[u8], buffer: &mut BytesMut, len: usize) {
        self.wire.write_all(records).unwrap();
        let before = allocated_bytes();
        while let Some(read) = self
            .server
            .read(&self.socket, [ReadBuffer { bytes: buffer, len }])
            .unwrap()
        {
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
            .read(
                &self.socket,
                [ReadBuffer {
                    bytes: &mut read,
                    len,
                }],
            )
            .unwrap()
            == Some(len)
        {}
        self.allocated += allocated_bytes() - before;
        assert!(read == plain);
    }

    fn respond(&mut self, plain: &Bytes) {
        let (mut rope, mut read, mut written) = (Rope::default(), Vec::new(), 0);
        let (mut rng, mut rest) = (fastrand::Rng::with_seed(plain.len() as u64), plain.clone());
        while !rest.is_empty() {
            let max = if rng.bool() { 100 } else { 40_000 };
            rope.push(rest.split_to(rng.usize(1..max).min(rest.len())));
        }
        while !rope.is_empty() {
            let before = allocated_bytes();
            let progress = self.server.write(&self.socket, &mut rope).unwrap();
            self.allocated += allocated_bytes() - before;
            assert!(progress > 0, "a client that reads must not look stalled");
            written += progress;
            self.read_at_client(&mut read);
        }
        assert_eq!(written, plain.len());
        assert!(read == *plain);
    }

    fn read_at_client(&mut self, plain: &mut Vec<u8>) {
        while self.client.read_tls(&mut self.wire).is_ok() {
            self.client.process_new_packets().unwrap();
            self.client.reader().read_to_end(plain).unwrap_err();
        }
    }

    /// Returns the server's allocated bytes and its sends for 1 MiB in messages of `len` bytes.
    fn cost(&mut self, len: usize, exchange: impl Fn(&mut Self, &Bytes)) -> (usize, usize) {
        let message = random(0, len);
        // The buffers of the thread reach their full size.
        (0..2).for_each(|_| exchange(self, &message));
        let before = (self.allocated, SENDS.get());
        (0..MIB / len).for_each(|_| exchange(self, &message));
        (self.allocated - before.0, SENDS.get() - before.1)
    }
}

fn random(seed: u64, len: usize) -> Bytes {
    let mut bytes = vec![0; len];
    fastrand::Rng::with_seed(seed).fill(&mut bytes);
    bytes.into()
}

#[test]
fn a_mebibyte_takes_no_allocation_and_four_sends() {
    for mut pair in Pair::for_each_suite(MIB).map(Pair::establish) {
        let costs = [
            pair.cost(1 << 10, |pair, message| pair.request(message)),
            pair.cost(64 << 10, |pair, message| pair.request(message)),
            pair.cost(1 << 10, Pair::respond),
            pair.cost(256 << 10, Pair::respond),
        ];
        assert_eq!(costs, [(0, 0), (0, 0), (0, 1024), (0, 4)]);
    }
}

#[test]
fn an_idle_connection_holds_no_buffer() {
    let mut pair = Pair::new(&TLS13, 16 << 10);
    pair.request(&random(1, 100_000));
    pair.respond(&random(2, MIB));
    let before = live_bytes();
    drop(pair.server);
    let retained_bytes = before - live_bytes();
    assert!(retained_bytes < 8 << 10, "{retained_bytes}");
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
        let max = if rng.bool() { 100 } else { 100_000 };
        let part = records.split_to(rng.usize(1..max).min(records.len()));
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
