//! Both ends of a QUIC connection on loopback, on the broker's endpoints. Step 4 introduces them.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_model::{MAX_FRAME_LEN, ShardCount};
use millrace_net::transport::{Connection, RecvStream};
use millrace_net::{
    ConnectionLimits, EndpointOptions, Forwarding, ServerIdentity, ShardEndpoint, SocketOptions,
    TransportLimits, bind_group, outgoing_endpoint,
};
use millrace_wire::{ChunkQueue, FrameReader};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::rustls::pki_types::CertificateDer;
use quinn::rustls::pki_types::pem::PemObject as _;
use quinn::{ClientConfig, rustls};

use super::log::LOG_ID;
use super::{Result, Setup};

const ANY_LOCAL_PORT: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 0);

/// A bound UDP socket and a certificate, which can still move to a shard.
pub(crate) struct Listener {
    socket: UdpSocket,
    identity: ServerIdentity,
}

/// What a client must know about a [`Listener`].
pub(crate) struct Server {
    address: SocketAddr,
    certificate: PathBuf,
}

/// Binds a free port, and generates a self-signed certificate.
pub(crate) fn bind(setup: &Setup) -> Result<(Listener, Server)> {
    let identity = ServerIdentity::in_data_dir(&setup.path(""))?;
    let options = SocketOptions::default();
    let mut group = bind_group(ANY_LOCAL_PORT.into(), ShardCount::MIN, &options)?;
    let server = Server {
        address: group.addr,
        certificate: identity.certificate_path(),
    };
    let socket = group.sockets.remove(0);
    Ok((Listener { socket, identity }, server))
}

impl Listener {
    /// Starts quinn on the calling shard, and waits for one connection.
    pub(crate) async fn accept(self) -> Result<(ShardEndpoint, Connection)> {
        let endpoint = ShardEndpoint::start(EndpointOptions {
            socket: self.socket,
            forwarding: Forwarding::between(ShardCount::MIN).remove(0),
            identity: self.identity,
            transport: TransportLimits::broker(),
            limits: ConnectionLimits::default(),
            spin: Duration::ZERO,
        })?;
        let connection = endpoint.accept().await.ok_or("the endpoint has closed")?;
        Ok((endpoint, connection))
    }
}

impl Server {
    /// Connects from the calling shard.
    pub(crate) async fn connect(&self) -> Result<Connection> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(&self.certificate)?)?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut tls = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_root_certificates(roots)
            .with_no_client_auth();
        tls.alpn_protocols = vec![millrace_wire::ALPN.to_vec()];
        let mut config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls)?));
        let transport = TransportLimits::client().to_quinn_for(self.address.ip());
        config.transport_config(Arc::new(transport));
        let endpoint = outgoing_endpoint(ANY_LOCAL_PORT.into(), Duration::ZERO)?;
        let connecting = endpoint.connect(config, self.address, "localhost")?;
        Ok(connecting.await?)
    }
}

/// Returns the next `N` bytes of a stream, or `None` at its end.
pub(crate) async fn read_array<const N: usize>(stream: &mut RecvStream) -> Result<Option<[u8; N]>> {
    let (mut bytes, mut len) = ([0; N], 0);
    while len < N {
        let Some(chunk) = stream.read_chunk(N - len).await? else {
            return Ok(None);
        };
        bytes[len..][..chunk.len()].copy_from_slice(&chunk);
        len += chunk.len();
    }
    Ok(Some(bytes))
}

/// A stream of frames.
pub(crate) struct FrameStream {
    stream: RecvStream,
    reader: FrameReader,
}

impl FrameStream {
    pub(crate) fn new(stream: RecvStream) -> Self {
        let reader = FrameReader::new(LOG_ID.checksum_seed(), MAX_FRAME_LEN, ChunkQueue::default());
        Self { stream, reader }
    }

    /// Returns the next frame as slices of the received packets, or `None` at the stream's end.
    pub(crate) async fn receive(&mut self) -> Result<Option<Vec<Bytes>>> {
        loop {
            self.reader.next_header()?;
            if let Some(frame) = self.reader.take_frame() {
                return Ok(Some(frame));
            }
            match self.stream.read_chunk(usize::MAX).await? {
                Some(chunk) => self.reader.push(chunk),
                None if self.reader.pending_bytes() == 0 => return Ok(None),
                None => return Err("the stream ends within a frame".into()),
            }
        }
    }
}
