//! Tests fragmentation, key updates, limits, closure and invalid records.

use std::io::{self, ErrorKind};
use std::net::Shutdown;
use std::sync::{Arc, OnceLock};

use rustls::AlertDescription::{
    self, BadRecordMac, DecodeError, IllegalParameter, InternalError, NoRenegotiation,
    RecordOverflow, UnexpectedMessage,
};
use rustls::ContentType::{self, Alert, ApplicationData, ChangeCipherSpec, Handshake};
use rustls::crypto::tls13::{OkmBlock, expand};

use super::*;
use crate::tcp::tls::cipher::{Cipher, RECORD_LEN, wire_len};
use crate::tcp::tls::records::{MAX_RECORDS_WITHOUT_DATA, RecordLayer};
use crate::tcp::tls::{Phase, handshake};

/// In TLS 1.3 this type is one byte of padding, so the plaintext supplies the real type.
const PADDED: ContentType = ContentType::Unknown(0);

type Plaintext<'a> = (ContentType, &'a [u8]);

impl Pair {
    fn records(&mut self) -> &mut RecordLayer {
        match &mut self.server.phase {
            Phase::Established(records) => records,
            _ => panic!("the connection is not established"),
        }
    }

    /// Encrypts records that rustls would not send, with the client's current key.
    pub(super) fn craft(&mut self, records: &[Plaintext<'_>]) -> Vec<u8> {
        let (mut cipher, mut out) = (self.records().receiving().duplicate(), Vec::new());
        for (content_type, plain) in records {
            let fill = |out: &mut Vec<u8>| out.extend_from_slice(plain);
            cipher.seal(*content_type, &mut out, fill).unwrap();
        }
        out
    }

    /// Sends `records`. Returns the plaintext, and the result of the first read that had none.
    pub(super) fn feed(&mut self, records: &[u8]) -> (BytesMut, io::Result<Option<usize>>) {
        self.wire.write_all(records).unwrap();
        let mut plain = BytesMut::with_capacity(MIB);
        loop {
            let (buffer, len) = (&mut plain, 5_000);
            match self
                .server
                .read(&self.socket, [ReadBuffer { bytes: buffer, len }])
            {
                Ok(Some(1..)) => {}
                last => return (plain, last),
            }
        }
    }

    fn write(&mut self, len: usize) -> io::Result<usize> {
        let mut rope = Rope::default();
        rope.push(random(0, len));
        self.server.write(&self.socket, &mut rope)
    }

    /// Returns the plaintext that the client receives before `close_notify`.
    fn close(&mut self) -> Vec<u8> {
        self.server.close(&self.socket);
        let mut plain = Vec::new();
        while self.client.reader().read_to_end(&mut plain).is_err() {
            self.client.read_tls(&mut self.wire).unwrap();
            self.client.process_new_packets().unwrap();
        }
        self.assert_silent();
        plain
    }

    fn is_tls13(&self) -> bool {
        self.client.protocol_version() == Some(TLS13.version)
    }

    #[track_caller]
    fn assert_silent(&mut self) {
        assert_eq!(self.write(1).unwrap_err().kind(), ErrorKind::NotConnected);
        self.server.close(&self.socket);
        self.wire.read(&mut [0]).unwrap_err();
    }

    #[track_caller]
    fn assert_accepts(&mut self, records: &[u8], expected: &[u8]) {
        let (plain, last) = self.feed(records);
        assert_eq!(last.unwrap(), None);
        assert!(plain == expected);
    }

    #[track_caller]
    fn assert_rejects(mut self, records: &[u8], alert: Option<AlertDescription>) {
        let (plain, last) = self.feed(records);
        assert!(plain.is_empty());
        assert_eq!(last.unwrap_err().kind(), ErrorKind::InvalidData);
        let _ = self.client.read_tls(&mut self.wire);
        let received = self.client.process_new_packets().err();
        assert_eq!(received, alert.map(rustls::Error::AlertReceived));
        assert_eq!(
            self.feed(&[]).1.unwrap_err().kind(),
            ErrorKind::NotConnected
        );
        self.assert_silent();
    }
}

#[test]
fn every_suite_survives_fragmentation_and_key_updates() {
    let mut rng = fastrand::Rng::with_seed(1);
    for mut pair in Pair::for_each_suite(8 << 10) {
        while pair.client.is_handshaking() {
            for part in pair.encrypt(&[]).chunks(rng.usize(1..9)) {
                pair.assert_accepts(part, &[]);
            }
            pair.read_at_client(&mut Vec::new());
        }
        for len in [1, 100, RECORD_LEN - 1, RECORD_LEN, RECORD_LEN + 1, 99_999].repeat(4) {
            if pair.is_tls13() && rng.bool() {
                pair.client.refresh_traffic_keys().unwrap();
            }
            let (plain, mut read) = (random(rng.u64(..), len), BytesMut::with_capacity(len + 1));
            for part in pair.encrypt(&plain).chunks(rng.usize(1..=len)) {
                pair.deliver(part, &mut read, rng.usize(1..=len));
            }
            assert!(read == plain);
            pair.respond(&plain);
        }
        assert!(pair.close().is_empty());
    }
}

#[test]
fn no_plaintext_is_returned_from_or_after_a_corrupted_record() {
    let mut rng = fastrand::Rng::with_seed(2);
    for suite in ALL_CIPHER_SUITES {
        let identity = load_with_suite(suite.suite());
        // This covers each byte of the shortest record in any format.
        for at in 0..30 {
            let mut pair = Pair::start(&identity, suite.version(), MIB).establish();
            let (first, mut second) = (pair.encrypt(b"a"), pair.encrypt(b"b"));
            let at = at % second.len();
            second[at] ^= 1 << rng.u8(..8);
            let third = pair.encrypt(&[0; 2 * RECORD_LEN]);
            let (plain, last) = pair.feed(&[first, second, third].concat());
            assert_eq!(plain, "a");
            assert_eq!(last.unwrap_err().kind(), ErrorKind::InvalidData);
        }
    }
}

#[test]
fn replayed_and_reordered_records_are_rejected() {
    for is_replay in [false, true] {
        for mut pair in Pair::for_each_suite(MIB).map(Pair::establish) {
            let mut record = pair.encrypt(b"a");
            match is_replay {
                true => pair.assert_accepts(&record, b"a"),
                false => record = pair.encrypt(b"b"),
            }
            pair.assert_rejects(&record, Some(BadRecordMac));
        }
    }
}

#[test]
fn invalid_messages_get_their_alert() {
    let check = |version, records: &[Plaintext<'_>], alert| {
        let mut pair = Pair::new(version, MIB);
        let records = pair.craft(&[records, &[(ApplicationData, b"later")]].concat());
        pair.assert_rejects(&records, alert);
    };
    let unexpected = Some(UnexpectedMessage);
    for version in [&TLS12, &TLS13] {
        check(
            version,
            &[(ApplicationData, &[1; RECORD_LEN + 1])],
            Some(RecordOverflow),
        );
        check(version, &[(ChangeCipherSpec, &[1])], unexpected);
        check(version, &[(ContentType::Heartbeat, &[1])], unexpected);
        check(version, &[(Handshake, &[])], unexpected);
        check(version, &[(Alert, &[])], unexpected);
        check(version, &[(Alert, &[1])], Some(DecodeError));
        check(version, &[(Alert, &[1, 0, 1, 0])], Some(DecodeError));
        check(version, &[(Alert, &[2, 80])], None);
        for record in [(ApplicationData, &[][..]), (Alert, &[1, 90])] {
            check(version, &[record; MAX_RECORDS_WITHOUT_DATA + 1], unexpected);
        }
    }
    check(&TLS12, &[(Handshake, &[1, 0, 0, 0])], Some(NoRenegotiation));
    check(&TLS13, &[(Alert, &[1, 80])], None);
    check(&TLS13, &[(PADDED, &[0; 9])], unexpected);
    check(
        &TLS13,
        &[(PADDED, &[23; RECORD_LEN + 1])],
        Some(RecordOverflow),
    );
    check(&TLS13, &[(Handshake, &[4, 0, 0, 1, 0])], unexpected);
    check(
        &TLS13,
        &[(Handshake, &[24, 0, 0, 2, 0, 0])],
        Some(DecodeError),
    );
    check(
        &TLS13,
        &[(Handshake, &[24, 0, 0, 1, 2])],
        Some(IllegalParameter),
    );
    check(&TLS13, &[(Handshake, &[24, 0, 0, 1, 0, 24])], unexpected);
    check(&TLS13, &[(Handshake, &[24, 0])], unexpected);
    // The record after this update still uses the old key.
    check(
        &TLS13,
        &[(Handshake, &[24, 0, 0, 1, 0])],
        Some(BadRecordMac),
    );
}

#[test]
fn unencrypted_records_are_rejected() {
    for (version, alert) in [(&TLS12, BadRecordMac), (&TLS13, UnexpectedMessage)] {
        let pair = || Pair::new(version, MIB);
        pair().assert_rejects(&[21, 3, 3, 0, 2, 1, 0], Some(alert));
        pair().assert_rejects(&[20, 3, 3, 0, 1, 1], Some(alert));
        pair().assert_rejects(&[23, 3, 3, 0, 0], Some(BadRecordMac));
        pair().assert_rejects(&[23, 3, 3, 0x41, 1], Some(RecordOverflow));
    }
}

#[test]
fn empty_records_and_warnings_are_skipped() {
    for (version, warning) in [(&TLS12, [1, 100]), (&TLS13, [1, 90])] {
        let mut pair = Pair::new(version, MIB);
        let mut records = vec![(ApplicationData, &[][..]); MAX_RECORDS_WITHOUT_DATA - 1];
        records.extend([(Alert, &warning[..]), (ApplicationData, b"a")]);
        let records = pair.craft(&records.repeat(2));
        pair.assert_accepts(&records, b"aa");
    }
}

#[test]
fn padding_is_removed_and_ends_a_read_early() {
    let mut pair = Pair::new(&TLS13, MIB);
    let mut padded = vec![b'a', 0, 23];
    padded.resize(RECORD_LEN, 0);
    let records = pair.craft(&[(PADDED, &padded[..]); 6]);
    pair.wire.write_all(&records).unwrap();
    let (buffer, len) = (&mut BytesMut::with_capacity(100), 100);
    pair.server
        .read(&pair.socket, [ReadBuffer { bytes: buffer, len }])
        .unwrap();
    assert_eq!(*buffer, "a\0a\0a\0");
    pair.assert_accepts(&[], b"a\0a\0a\0");
}

#[test]
fn a_fragmented_key_update_gets_a_reply_only_on_request() {
    for (len, request) in (1..=5).flat_map(|len| [(len, 0), (len, 1)]) {
        let mut pair = Pair::new(&TLS13, MIB);
        pair.respond(&random(0, 1));
        // The fragments replace the client's own message.
        pair.client.refresh_traffic_keys().unwrap();
        pair.encrypt(&[]);
        let message = [24, 0, 0, 1, request];
        let fragments: Vec<_> = message.chunks(len).map(|part| (Handshake, part)).collect();
        let records = [pair.craft(&fragments), pair.encrypt(b"a")].concat();
        pair.assert_accepts(&records, b"a");
        pair.respond(&random(0, RECORD_LEN + 1));
        let sequence = pair.records().sending().sequences().start;
        assert_eq!(sequence, if request == 1 { 2 } else { 3 });
    }
}

#[test]
fn consecutive_key_updates_are_limited_and_queue_no_output() {
    let mut pair = Pair::new(&TLS13, MIB);
    let update: &[Plaintext<'_>] = &[(Handshake, &[24, 0, 0, 1, 1])];
    // Each record sent allows one more update, even after a later request.
    pair.respond(&random(0, 100 * RECORD_LEN));
    pair.request(b"a");
    for _ in 0..100 + MAX_RECORDS_WITHOUT_DATA {
        let record = pair.craft(update);
        pair.assert_accepts(&record, &[]);
    }
    pair.wire.read(&mut [0]).unwrap_err();
    let record = pair.craft(update);
    pair.assert_rejects(&record, Some(UnexpectedMessage));
}

#[test]
fn a_blocked_response_survives_key_updates_and_thread_changes() {
    let mut pair = Pair::new(&TLS13, 16 << 10);
    let (plain, mut rope, mut read) = (random(5, MIB), Rope::default(), Vec::new());
    rope.push(plain.clone());
    while !rope.is_empty() {
        let (server, socket, unsent) = (&mut pair.server, &mut pair.socket, &mut rope);
        let write = move || server.write(socket, unsent).unwrap();
        std::thread::scope(|scope| drop(scope.spawn(write)));
        pair.client.refresh_traffic_keys().unwrap();
        pair.request(b"a");
        pair.read_at_client(&mut read);
    }
    assert!(read == plain);
}

#[test]
fn the_confidentiality_limit_updates_the_key_or_ends_the_connection() {
    for mut pair in Pair::for_each_suite(MIB).map(Pair::establish) {
        let is_gcm = format!("{:?}", pair.client.negotiated_cipher_suite()).contains("GCM");
        let limit = if is_gcm { 1 << 24 } else { u64::MAX };
        let sequences = pair.records().sending().sequences();
        assert_eq!(sequences.end, limit);
        sequences.end = sequences.start + 3;
        if pair.is_tls13() {
            pair.respond(&random(0, 7 * RECORD_LEN));
            assert_eq!(*pair.records().sending().sequences(), 5..limit);
        } else {
            pair.write(7 * RECORD_LEN).unwrap_err();
            assert!(pair.close() == random(0, 2 * RECORD_LEN));
        }
    }
}

#[test]
fn the_sequence_number_does_not_wrap() {
    for version in [&TLS12, &TLS13] {
        let mut pair = Pair::new(version, MIB);
        let first = pair.encrypt(b"a");
        pair.records().receiving().sequences().start = u64::MAX - 1;
        let last = pair.craft(&[(ApplicationData, b"z")]);
        pair.assert_accepts(&last, b"z");
        pair.assert_rejects(&first, Some(InternalError));
    }
}

/// A client accepts any explicit nonce, so the other tests would not notice a repeated one.
#[test]
fn explicit_nonces_continue_from_the_finished_record() {
    let mut pair = Pair::start(&load(&TlsOptions::default()).unwrap(), &TLS12, MIB);
    pair.request(&[]);
    pair.read_at_client(&mut Vec::new());
    pair.request(&[]);
    pair.write(3 * RECORD_LEN).unwrap();
    let (mut sent, mut nonces) = (Vec::new(), Vec::new());
    pair.wire.read_to_end(&mut sent).unwrap_err();
    let mut rest = sent.strip_prefix(&[20, 3, 3, 0, 1, 1]).unwrap();
    while let Some(len) = wire_len(rest) {
        nonces.push(u64::from_be_bytes(rest[5..13].try_into().unwrap()));
        rest = &rest[len..];
    }
    assert!(nonces.iter().map(|nonce| nonce ^ nonces[0]).eq(0..4));
}

#[test]
fn records_may_arrive_with_finished_after_a_fragmented_hello() {
    let identity = load(&TlsOptions::default()).unwrap();
    for len in (1..150).step_by(7) {
        let mut pair = Pair::start(&identity, &TLS13, MIB);
        let hello = pair.encrypt(&[]);
        let record = |part: &[u8]| [&[22, 3, 1, 0, part.len() as u8], part].concat();
        let hello: Vec<u8> = hello[5..].chunks(len).flat_map(record).collect();
        for part in hello.chunks(100) {
            pair.assert_accepts(part, &[]);
        }
        pair.read_at_client(&mut Vec::new());
        let mut records = pair.encrypt(b"a");
        pair.client.refresh_traffic_keys().unwrap();
        records.extend(pair.encrypt(b"b"));
        let parts = records.chunks(len);
        let plain: Vec<u8> = parts.flat_map(|part| pair.feed(part).0).collect();
        assert_eq!(plain, b"ab");
        pair.respond(&random(0, 1));
    }
}

#[test]
fn a_handshake_is_limited_in_records_and_buffered_bytes() {
    let identity = load_with_suite(rustls::CipherSuite::TLS13_AES_256_GCM_SHA384);
    let start = || Pair::start(&identity, &TLS13, MIB);
    // The start of a ClientHello of 65,535 bytes, followed by fragments of one byte.
    let mut pair = start();
    pair.assert_accepts(&[22, 3, 1, 0, 4, 1, 0, 255, 255], &[]);
    let fragment = [22, 3, 1, 0, 1, 0];
    pair.assert_accepts(&fragment.repeat(511), &[]);
    pair.assert_rejects(&fragment, None);

    // The same for an encrypted message, with 16 KiB of padding after each byte.
    let (mut config, secret) = (
        identity.for_connection().0,
        Arc::new(ClientSecret::default()),
    );
    Arc::make_mut(&mut config).key_log = secret.clone();
    let mut pair = start();
    pair.server.phase = Phase::Handshake(Box::new(handshake::Handshake::new(config).unwrap()));
    pair.request(&[]);
    pair.read_at_client(&mut Vec::new());
    let suite = pair.client.negotiated_cipher_suite().unwrap();
    let tls13 = suite.tls13().unwrap();
    let expander = tls13
        .hkdf_provider
        .expander_for_okm(&OkmBlock::new(secret.0.get().unwrap()));
    let key: [u8; 32] = expand::<_, 32>(&*expander, &[b"\0\x20\x09tls13 key\0"]);
    let iv: [u8; 12] = expand::<_, 12>(&*expander, &[b"\0\x0c\x08tls13 iv\0"]);
    let keys = tls13.aead_alg.extract_keys(key.into(), iv.into());
    let mut cipher = Cipher::sending(suite, (0, keys.unwrap())).unwrap();
    let mut padded = |byte| {
        let (mut plain, mut record) = (vec![byte, 22], Vec::new());
        plain.resize(RECORD_LEN, 0);
        cipher
            .seal(PADDED, &mut record, |out| out.extend(plain))
            .unwrap();
        record
    };
    for byte in [20, 0, 255, 255, 0, 0, 0] {
        pair.assert_accepts(&padded(byte), &[]);
    }
    pair.assert_rejects(&padded(0), None);
}

/// Captures the secret that protects the client's handshake records.
#[derive(Debug, Default)]
struct ClientSecret(OnceLock<Vec<u8>>);

impl rustls::KeyLog for ClientSecret {
    fn log(&self, label: &str, _: &[u8], secret: &[u8]) {
        if label == "CLIENT_HANDSHAKE_TRAFFIC_SECRET" {
            self.0.get_or_init(|| secret.to_vec());
        }
    }
}

#[test]
fn close_notify_ends_only_the_input() {
    for version in [&TLS12, &TLS13] {
        let mut pair = Pair::new(version, MIB);
        let data = (ApplicationData, &b"a"[..]);
        let records = pair.craft(&[data, (Alert, &[1, 0]), data]);
        let (plain, last) = pair.feed(&records);
        assert_eq!((&plain[..], last.unwrap()), (data.1, Some(0)));
        pair.respond(&random(0, 1));
        assert!(pair.close().is_empty());
    }
}

#[test]
fn a_truncated_record_is_an_error() {
    for len in [0, 1, 5, 22] {
        let mut pair = Pair::new(&TLS13, MIB);
        let records = [&pair.encrypt(b"a"), &pair.encrypt(b"b")[..len]].concat();
        pair.wire.write_all(&records).unwrap();
        pair.wire.shutdown(Shutdown::Write).unwrap();
        let (plain, last) = pair.feed(&[]);
        assert_eq!(plain, "a");
        match len {
            0 => assert_eq!(last.unwrap(), Some(0)),
            _ => assert_eq!(last.unwrap_err().kind(), ErrorKind::UnexpectedEof),
        }
    }
}
