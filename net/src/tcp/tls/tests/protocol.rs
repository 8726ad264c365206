//! Tests fragmentation, key updates, limits, closure and invalid records.

use std::io::{self, ErrorKind};
use std::net::Shutdown;
use std::sync::{Arc, OnceLock};

use rustls::ContentType::{self, Alert, ApplicationData};
use rustls::crypto::CryptoProvider;
use rustls::crypto::cipher::{MessageEncrypter, OutboundPlainMessage};
use rustls::crypto::ring::{cipher_suite, default_provider};
use rustls::crypto::tls13::{OkmBlock, expand};
use rustls::{
    AlertDescription, CipherSuite, CipherSuiteCommon, ProtocolVersion, ServerConfig,
    ServerConnection, SupportedCipherSuite, Tls12CipherSuite,
};

use super::*;
use crate::tcp::tls::{KEY_UPDATE_INTERVAL, MAX_RECORDS_WITHOUT_DATA, RECORD_LEN, wire_len};

/// In TLS 1.3 this type is one byte of padding, so the plaintext supplies the real type.
const PADDED: ContentType = ContentType::Unknown(0);

type Plaintext<'a> = (ContentType, &'a [u8]);

/// Encrypts TLS 1.3 records that a rustls client would not send, with that client's key.
struct RawClient {
    encrypter: Box<dyn MessageEncrypter>,
    sequence: u64,
}

impl RawClient {
    /// Runs a handshake up to the client's Finished, and takes the secret with the key log `label`.
    fn start(label: &'static str) -> (Self, Pair) {
        let identity = load_with_suite(CipherSuite::TLS13_AES_256_GCM_SHA384);
        let secret = Arc::new(ClientSecret(label, OnceLock::new()));
        let mut config = ServerConfig::clone(&identity.config());
        config.key_log = secret.clone();
        let mut pair = Pair::start(&identity, &TLS13, MIB).with_config(config);
        pair.request(&[]);
        pair.client_reads(&mut Vec::new());
        let suite = cipher_suite::TLS13_AES_256_GCM_SHA384.tls13().unwrap();
        let secret = OkmBlock::new(secret.1.get().unwrap());
        let expander = suite.hkdf_provider.expander_for_okm(&secret);
        let key: [u8; 32] = expand::<_, 32>(&*expander, &[b"\0\x20\x09tls13 key\0"]);
        let iv: [u8; 12] = expand::<_, 12>(&*expander, &[b"\0\x0c\x08tls13 iv\0"]);
        let client = Self {
            encrypter: suite.aead_alg.encrypter(key.into(), iv.into()),
            sequence: 0,
        };
        (client, pair)
    }

    fn established() -> (Self, Pair) {
        let (client, pair) = Self::start("CLIENT_TRAFFIC_SECRET_0");
        (client, pair.establish())
    }

    fn encrypt(&mut self, records: &[Plaintext<'_>]) -> Vec<u8> {
        let mut out = Vec::new();
        for &(typ, plain) in records {
            let message = OutboundPlainMessage {
                typ,
                version: ProtocolVersion::TLSv1_2,
                payload: plain.into(),
            };
            let record = self.encrypter.encrypt(message, self.sequence).unwrap();
            out.extend(record.encode());
            self.sequence += 1;
        }
        out
    }
}

/// Captures the secret with one label.
#[derive(Debug)]
struct ClientSecret(&'static str, OnceLock<Vec<u8>>);

impl rustls::KeyLog for ClientSecret {
    fn log(&self, label: &str, _: &[u8], secret: &[u8]) {
        if label == self.0 {
            self.1.get_or_init(|| secret.to_vec());
        }
    }
}

impl Pair {
    fn with_config(mut self, config: ServerConfig) -> Self {
        *self.server.connection = ServerConnection::new(Arc::new(config)).unwrap();
        self.server.connection.set_buffer_limit(None);
        self
    }

    /// Sends `records`. Returns the plaintext, and the result of the first read that had none.
    pub(super) fn feed(&mut self, records: &[u8]) -> (BytesMut, io::Result<Option<usize>>) {
        self.wire.write_all(records).unwrap();
        let mut plain = BytesMut::with_capacity(MIB);
        loop {
            let (of, len) = (&mut plain, 5_000);
            match self.server.read(&self.socket, [Room { of, len }]) {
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
            pair.client_reads(&mut Vec::new());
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
fn a_corrupted_record_gets_an_alert_and_ends_the_plaintext() {
    for mut pair in Pair::for_each_suite(MIB).map(Pair::establish) {
        let mut records = pair.encrypt(b"a");
        *records.last_mut().unwrap() ^= 1;
        records.extend(pair.encrypt(b"b"));
        pair.assert_rejects(&records, Some(AlertDescription::BadRecordMac));
    }
}

#[test]
fn a_record_with_a_changed_type_or_version_is_rejected() {
    for version in [&TLS12, &TLS13] {
        for at in 0..3 {
            let mut pair = Pair::new(version, MIB);
            let mut record = pair.encrypt(b"a");
            record[at] ^= 1;
            let (plain, last) = pair.feed(&record);
            assert!(plain.is_empty());
            assert_eq!(last.unwrap_err().kind(), ErrorKind::InvalidData);
        }
    }
}

#[test]
fn an_invalid_header_is_rejected_without_its_record() {
    let pair = Pair::new(&TLS13, MIB);
    pair.assert_rejects(&[23, 3, 3, 255, 255], Some(AlertDescription::DecodeError));
}

#[test]
fn consecutive_records_without_data_are_limited() {
    let (mut client, mut pair) = RawClient::established();
    let mut records = vec![(ApplicationData, &[][..]); MAX_RECORDS_WITHOUT_DATA];
    // The warning resets the count of empty records in rustls.
    records[1] = (Alert, &[1, 90]);
    for _ in 0..2 {
        pair.assert_accepts(&client.encrypt(&records), &[]);
        pair.assert_accepts(&client.encrypt(&[(ApplicationData, b"a")]), b"a");
    }
    pair.assert_accepts(&client.encrypt(&records), &[]);
    pair.assert_rejects(&client.encrypt(&records[..1]), None);
}

#[test]
fn padding_is_removed_and_ends_a_read_early() {
    let (mut client, mut pair) = RawClient::established();
    let mut padded = vec![b'a', 0, 23];
    padded.resize(RECORD_LEN, 0);
    let records = client.encrypt(&[(PADDED, &padded[..]); 6]);
    pair.wire.write_all(&records).unwrap();
    let (of, len) = (&mut BytesMut::with_capacity(100), 100);
    pair.server.read(&pair.socket, [Room { of, len }]).unwrap();
    assert_eq!(*of, "a\0a\0a\0");
    pair.assert_accepts(&[], b"a\0a\0a\0");
}

#[test]
fn consecutive_key_updates_are_limited_and_queue_no_output() {
    let mut pair = Pair::new(&TLS13, MIB);
    let update = |pair: &mut Pair| {
        pair.client.refresh_traffic_keys().unwrap();
        pair.encrypt(&[])
    };
    for _ in 0..MAX_RECORDS_WITHOUT_DATA {
        let record = update(&mut pair);
        pair.assert_accepts(&record, &[]);
    }
    pair.wire.read(&mut [0]).unwrap_err();
    let record = update(&mut pair);
    pair.assert_rejects(&record, None);
}

#[test]
fn the_key_is_updated_once_before_the_read_limit_of_java() {
    for mut pair in Pair::for_each_suite(MIB).map(Pair::establish) {
        pair.server.sent_since_key_update = KEY_UPDATE_INTERVAL - 1;
        for expects_update in [false, pair.is_tls13(), false] {
            pair.respond(&random(0, 1));
            // The client answers an update with its own, ahead of its next record.
            let records = pair.encrypt(b"a");
            assert_eq!(wire_len(&records) != Some(records.len()), expects_update);
            pair.assert_accepts(&records, b"a");
        }
    }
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
        pair.client_reads(&mut read);
    }
    assert!(read == plain);
}

#[test]
fn a_write_fails_at_the_confidentiality_limit_of_tls_1_2() {
    let SupportedCipherSuite::Tls12(suite) = cipher_suite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
    else {
        panic!("the suite belongs to TLS 1.2");
    };
    let common = CipherSuiteCommon {
        confidentiality_limit: 4,
        ..suite.common
    };
    static LIMITED: OnceLock<Tls12CipherSuite> = OnceLock::new();
    let limited = LIMITED.get_or_init(|| Tls12CipherSuite { common, ..*suite });
    let provider = CryptoProvider {
        cipher_suites: vec![SupportedCipherSuite::Tls12(limited)],
        ..default_provider()
    };
    let identity = load(&TlsOptions::default()).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&TLS12])
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::clone(&identity.config().cert_resolver));
    let pair = Pair::start(&identity, &TLS12, MIB);
    let mut pair = pair.with_config(config).establish();
    assert_eq!(pair.write(2 * RECORD_LEN).unwrap(), 2 * RECORD_LEN);
    pair.write(2 * RECORD_LEN).unwrap_err();
    assert!(pair.close() == random(0, 2 * RECORD_LEN));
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
        pair.client_reads(&mut Vec::new());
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
    let identity = load(&TlsOptions::default()).unwrap();
    // The start of a ClientHello of 65,535 bytes, followed by fragments of one byte.
    let mut pair = Pair::start(&identity, &TLS13, MIB);
    pair.assert_accepts(&[22, 3, 1, 0, 4, 1, 0, 255, 255], &[]);
    let fragment = [22, 3, 1, 0, 1, 0];
    pair.assert_accepts(&fragment.repeat(511), &[]);
    pair.assert_rejects(&fragment, None);

    // The same for an encrypted message, with 16 KiB of padding after each byte.
    let (mut client, mut pair) = RawClient::start("CLIENT_HANDSHAKE_TRAFFIC_SECRET");
    let mut padded = |byte| {
        let mut plain = vec![byte, 22];
        plain.resize(RECORD_LEN, 0);
        client.encrypt(&[(PADDED, &plain)])
    };
    for byte in [20, 0, 255] {
        pair.assert_accepts(&padded(byte), &[]);
    }
    pair.assert_rejects(&padded(255), None);
}

#[test]
fn close_notify_ends_only_the_input() {
    for version in [&TLS12, &TLS13] {
        let mut pair = Pair::new(version, MIB);
        let mut records = pair.encrypt(b"a");
        pair.client.send_close_notify();
        records.extend(pair.encrypt(b"b"));
        let (plain, last) = pair.feed(&records);
        assert_eq!((&plain[..], last.unwrap()), (&b"a"[..], Some(0)));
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
