//! The fuzz body of the TLS record layer.
//!
//! The authentication tag would reject nearly all mutated ciphertext, so the input describes
//! plaintext, which is encrypted with the client's keys after a handshake in memory. The keys are
//! random, but damage only inverts bits, so the outcome does not depend on them.

use std::error::Error;
use std::sync::{Arc, LazyLock};

use bytes::BytesMut;
use rustls::client::{ClientConnectionData, Resumption, UnbufferedClientConnection};
use rustls::crypto::ring::{cipher_suite, default_provider, kx_group};
use rustls::kernel::KernelConnection;
use rustls::unbuffered::ConnectionState;
use rustls::{ClientConfig, ContentType, RootCertStore, ServerConfig, SupportedCipherSuite};

use super::cipher::{Cipher, RECORD_LEN, WIRE_LEN};
use super::error::RecordError;
use super::handshake::{Handshake, encoded};
use super::records::{Input, MAX_RECORDS_WITHOUT_DATA, RecordLayer};
use crate::tcp::Rope;
use crate::tls::SERVER_NAME;

/// The number of cipher suites that an input can select: three ciphers in two TLS versions.
pub const SUITE_COUNT: u8 = 6;

static SUITES: [SupportedCipherSuite; SUITE_COUNT as usize] = [
    cipher_suite::TLS13_AES_128_GCM_SHA256,
    cipher_suite::TLS13_AES_256_GCM_SHA384,
    cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
    cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    cipher_suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
];

static CONFIGS: LazyLock<[Configs; SUITE_COUNT as usize]> =
    LazyLock::new(|| SUITES.map(|suite| Configs::new(suite).expect("ring supports the suite")));

/// The valid handshake messages of an established TLS 1.3 connection.
const KEY_UPDATES: [[u8; 5]; 2] = [[24, 0, 0, 1, 0], [24, 0, 0, 1, 1]];

/// Sends records to a server until the connection ends. The first byte selects the cipher suite,
/// and the rest is a sequence of encoded [`Record`]s.
///
/// # Panics
/// If the server accepts a damaged or invalid record, rejects a valid one, or changes its data.
pub fn tls_records(input: &[u8]) {
    let Some((suite, mut rest)) = input.split_first() else {
        return;
    };
    let configs = &CONFIGS[usize::from(suite % SUITE_COUNT)];
    let mut connection = Connection::new(configs).expect("the handshake is valid");
    while Record::decode(&mut rest).is_some_and(|record| connection.send(record)) {}
}

/// A record that the client sends.
#[derive(Clone, Copy, Debug, Default)]
pub struct Record<'a> {
    /// The content type. In TLS 1.3, 0 is padding, so the plaintext supplies the real type.
    pub content_type: u8,
    /// The start of the plaintext, at most 255 bytes.
    pub prefix: &'a [u8],
    /// The number of zeros after the prefix, with which a short input reaches the size limits.
    pub zeros: u16,
    /// The position of the damaged byte in the encrypted record, modulo its length.
    pub damage_position: u8,
    /// The bits to invert in that byte, or 0 for an intact record.
    pub damage_mask: u8,
}

impl<'a> Record<'a> {
    /// Encodes the record as input for [`tls_records`].
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let len = u8::try_from(self.prefix.len()).expect("a prefix has at most 255 bytes");
        let header = [
            self.content_type,
            self.damage_position,
            self.damage_mask,
            len,
        ];
        [&header[..], &self.zeros.to_be_bytes(), self.prefix].concat()
    }

    fn decode(input: &mut &'a [u8]) -> Option<Self> {
        let (header, rest) = input.split_first_chunk()?;
        let [content_type, damage_position, damage_mask, len, high, low] = *header;
        let (prefix, rest) = rest.split_at(rest.len().min(len.into()));
        *input = rest;
        Some(Self {
            content_type,
            prefix,
            zeros: u16::from_be_bytes([high, low]),
            damage_position,
            damage_mask,
        })
    }
}

/// A server's record layer, and the state of its client.
struct Connection {
    server: RecordLayer,
    schedule: KernelConnection<ClientConnectionData>,
    cipher: Cipher,
    /// The fragments sent of an incomplete handshake message.
    fragments: Vec<u8>,
    records_without_data: usize,
}

impl Connection {
    fn new(configs: &Configs) -> Result<Self, Box<dyn Error>> {
        let name = SERVER_NAME.try_into()?;
        let mut client = UnbufferedClientConnection::new(Arc::clone(&configs.client), name)?;
        let mut server = Handshake::new(Arc::clone(&configs.server))?;
        let (mut to_server, mut to_client) = (BytesMut::new(), Vec::new());
        loop {
            let status = client.process_tls_records(&mut to_client);
            let (discard, mut replies) = (status.discard, Rope::default());
            match status.state? {
                ConnectionState::EncodeTlsData(data) => to_server.extend_from_slice(&encoded(data)),
                ConnectionState::TransmitTlsData(data) => {
                    data.done();
                    server.advance(&mut to_server, &mut replies)?;
                }
                _ => break,
            }
            to_client.drain(..discard);
            replies.cursor().copy_to(&mut to_client, replies.len());
        }
        let (secrets, schedule) = client.dangerous_into_kernel_connection()?;
        Ok(Self {
            server: server.finish()?,
            cipher: Cipher::sending(schedule.negotiated_cipher_suite(), secrets.tx)?,
            schedule,
            fragments: Vec::new(),
            records_without_data: 0,
        })
    }

    /// Sends a record and checks the result. Returns whether the connection is still open.
    fn send(&mut self, record: Record<'_>) -> bool {
        let zeros = vec![0; WIRE_LEN.min(record.zeros.into())];
        let plain = [record.prefix, &zeros].concat();
        let mut wire = Vec::new();
        let fill = |out: &mut Vec<u8>| out.extend_from_slice(&plain);
        let sealed = self
            .cipher
            .seal(record.content_type.into(), &mut wire, fill);
        sealed.expect("an input has fewer records than a key can protect");
        let position = usize::from(record.damage_position) % wire.len();
        wire[position] ^= record.damage_mask;
        let result = self.server.open(&mut wire);
        if record.damage_mask != 0 {
            // A damaged length can make the server wait for more bytes.
            let is_rejected = matches!(result, Err(_) | Ok(Input::Incomplete));
            assert!(is_rejected, "a damaged record was accepted");
            return false;
        }
        let outcome = match result {
            Ok(Input::Record { len, data }) => {
                assert_eq!(len, wire.len());
                Outcome::Data(&wire[data])
            }
            Ok(Input::End) => Outcome::End,
            Ok(Input::Incomplete) => panic!("a complete record was not processed"),
            Err(RecordError::BadMac) => panic!("an intact record was not decrypted"),
            Err(_) => Outcome::Error,
        };
        assert_eq!(outcome, self.expected_outcome(record.content_type, &plain));
        matches!(outcome, Outcome::Data(_))
    }

    /// Applies an intact record to the client's state, and returns what the server must do.
    fn expected_outcome<'a>(&mut self, mut content_type: u8, mut plain: &'a [u8]) -> Outcome<'a> {
        if plain.len() > RECORD_LEN {
            return Outcome::Error;
        }
        let is_tls13 = self.schedule.negotiated_cipher_suite().tls13().is_some();
        while is_tls13
            && content_type == 0
            && let [rest @ .., last] = plain
        {
            (content_type, plain) = (*last, rest);
        }
        let is_valid = match (content_type.into(), plain) {
            (ContentType::Handshake, [_, ..]) => is_tls13 && self.add_fragment(plain),
            _ if !self.fragments.is_empty() => false,
            (ContentType::ApplicationData, []) => true,
            (ContentType::ApplicationData, _) => {
                self.records_without_data = 0;
                return Outcome::Data(plain);
            }
            (ContentType::Alert, [_, 0]) => return Outcome::End,
            // The only warning of TLS 1.3 is `user_canceled`.
            (ContentType::Alert, &[1, description]) => !is_tls13 || description == 90,
            _ => false,
        };
        self.records_without_data += 1;
        match is_valid && self.records_without_data <= MAX_RECORDS_WITHOUT_DATA {
            true => Outcome::Data(&[]),
            false => Outcome::Error,
        }
    }

    /// Returns whether `fragment` continues a key update. The last one changes the client's key.
    fn add_fragment(&mut self, fragment: &[u8]) -> bool {
        self.fragments.extend_from_slice(fragment);
        if KEY_UPDATES.iter().any(|it| self.fragments == it) {
            self.fragments.clear();
            let suite = self.schedule.negotiated_cipher_suite();
            let keys = self.schedule.update_tx_secret();
            let keys = keys.expect("TLS 1.3 supports key updates");
            self.cipher = Cipher::sending(suite, keys).expect("the suite is unchanged");
        }
        KEY_UPDATES.iter().any(|it| it.starts_with(&self.fragments))
    }
}

/// The effect of an intact record.
#[derive(Debug, PartialEq, Eq)]
enum Outcome<'a> {
    Data(&'a [u8]),
    End,
    Error,
}

/// The configurations of both sides for one cipher suite.
struct Configs {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl Configs {
    fn new(suite: SupportedCipherSuite) -> Result<Self, Box<dyn Error>> {
        let identity = rcgen::generate_simple_self_signed([SERVER_NAME.to_owned()])?;
        let mut roots = RootCertStore::empty();
        roots.add(identity.cert.der().clone())?;
        let mut provider = default_provider();
        provider.cipher_suites = vec![suite];
        // The handshake takes most of a run, and this group is the fastest in debug builds.
        provider.kx_groups = vec![kx_group::SECP256R1];
        let provider = Arc::new(provider);
        let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[suite.version()])?
            .with_root_certificates(roots)
            .with_no_client_auth();
        client.enable_secret_extraction = true;
        // A run must not depend on earlier runs.
        client.resumption = Resumption::disabled();
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[suite.version()])?
            .with_no_client_auth()
            .with_single_cert(vec![identity.cert.into()], identity.signing_key.into())?;
        server.enable_secret_extraction = true;
        server.send_tls13_tickets = 0;
        Ok(Self {
            client: Arc::new(client),
            server: Arc::new(server),
        })
    }
}
