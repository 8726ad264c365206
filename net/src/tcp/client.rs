//! A shard's connection to another server, with optional TLS.

use std::io::{self, BufRead as _, ErrorKind, IoSlice, Write as _};
use std::net::SocketAddr;

use bytes::{Buf as _, BytesMut};
use rustls::ClientConnection;
use rustls_pki_types::ServerName;

use super::{ReadBuffer, TcpSocket};
use crate::tls::ClientTls;

/// Maximum bytes that are received, and decrypted, before other tasks run.
const READ_LEN: usize = 256 << 10;

/// A client's connection. After a cancelled or failed call, it must be dropped.
pub struct TcpClient {
    socket: TcpSocket,
    tls: Option<Box<ClientConnection>>,
}

impl TcpClient {
    /// Connects to `address`, and completes the TLS handshake with the server `host`.
    ///
    /// # Errors
    /// The connection or the handshake fails.
    pub async fn connect(
        address: SocketAddr,
        host: &str,
        tls: Option<&ClientTls>,
    ) -> io::Result<Self> {
        let socket = TcpSocket::connect(address).await?;
        socket.set_nodelay()?;
        let mut client = Self { socket, tls: None };
        if let Some(ClientTls(config)) = tls {
            let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
            let session = ClientConnection::new(config.clone(), name);
            let mut session = session.map_err(io::Error::other)?;
            session.set_buffer_limit(None);
            client.tls = Some(Box::new(session));
        }
        let mut early = BytesMut::new();
        while client.tls.as_ref().is_some_and(|it| it.is_handshaking()) {
            client.send(&[]).await?;
            client.receive(&mut early).await?;
        }
        Ok(client)
    }

    /// Sends all bytes.
    ///
    /// # Errors
    /// The connection is broken.
    pub async fn send(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let mut encrypted = Vec::new();
        if let Some(tls) = &mut self.tls {
            tls.writer().write_all(bytes)?;
            while tls.wants_write() {
                tls.write_tls(&mut encrypted)?;
            }
            bytes = &encrypted;
        }
        while !bytes.is_empty() {
            match self.socket.send(&[IoSlice::new(bytes)], 0)? {
                Some(sent) => bytes.advance(sent),
                None => self.socket.writable().await,
            }
        }
        Ok(())
    }

    /// Waits for data and appends it to `buffer`. With TLS, it may append nothing.
    ///
    /// # Errors
    /// The connection is broken or closed, or the TLS session has failed.
    pub async fn receive(&mut self, buffer: &mut BytesMut) -> io::Result<()> {
        self.socket.readable().await;
        let Some(tls) = &mut self.tls else {
            buffer.reserve(usize::from(buffer.capacity() == buffer.len()));
            return read(&self.socket, buffer);
        };
        let mut encrypted = BytesMut::with_capacity(self.socket.unread().clamp(4 << 10, READ_LEN));
        read(&self.socket, &mut encrypted)?;
        let mut rest = &encrypted[..];
        while !rest.is_empty() {
            if tls.read_tls(&mut rest)? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            let state = tls.process_new_packets().map_err(io::Error::other)?;
            let (mut remaining, mut reader) = (state.plaintext_bytes_to_read(), tls.reader());
            while remaining > 0 {
                let plain = reader.fill_buf()?;
                buffer.extend_from_slice(plain);
                let len = plain.len();
                reader.consume(len);
                remaining -= len;
            }
        }
        Ok(())
    }
}

fn read(socket: &TcpSocket, buffer: &mut BytesMut) -> io::Result<()> {
    match socket.receive([ReadBuffer {
        bytes: buffer,
        len: READ_LEN,
    }])? {
        Some(0) => Err(ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}
