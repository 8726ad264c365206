//! Authenticated JSON messages over TCP. They are not encrypted, and carry no secret.
//!
//! Both sides send a greeting and a nonce, from which the shared secret derives one key for each
//! direction. A frame is a length, a body and an HMAC over the frame's number and the body. Each
//! side's first frame is empty and proves the secret; the worker sends its own second.

use std::io;

use ring::hmac;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::secret;

/// Names the protocol and its version.
const GREETING: &[u8; 16] = b"millrace-bench/2";

/// The largest message. It holds the largest payload file in Base64.
const MAX_MESSAGE_LEN: u32 = 512 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Driver,
    Worker,
}

pub(super) struct Channel {
    stream: TcpStream,
    outgoing: Direction,
    incoming: Direction,
}

struct Direction {
    key: hmac::Key,
    frames: u64,
}

impl Direction {
    /// Returns the start of the next frame's signed bytes.
    fn next_frame(&mut self) -> Vec<u8> {
        self.frames += 1;
        self.frames.to_be_bytes().to_vec()
    }
}

impl Channel {
    pub(super) async fn open(
        mut stream: TcpStream,
        secret: &hmac::Key,
        side: Side,
    ) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let local_nonce = secret::nonce();
        stream
            .write_all(&[&GREETING[..], &local_nonce].concat())
            .await?;
        let (mut greeting, mut other) = ([0; 16], [0; 32]);
        stream.read_exact(&mut greeting).await?;
        if greeting != *GREETING {
            return Err(io::Error::other(
                "the peer is not a compatible millrace-bench",
            ));
        }
        stream.read_exact(&mut other).await?;
        let direction = |from_worker: bool, sender: &[u8], receiver: &[u8]| {
            let key = hmac::sign(
                secret,
                &[&[u8::from(from_worker)][..], sender, receiver].concat(),
            );
            Direction {
                key: hmac::Key::new(hmac::HMAC_SHA256, key.as_ref()),
                frames: 0,
            }
        };
        let mut channel = Self {
            stream,
            outgoing: direction(side == Side::Worker, &local_nonce, &other),
            incoming: direction(side != Side::Worker, &other, &local_nonce),
        };
        if side == Side::Driver {
            channel.write(&[]).await?;
        }
        channel.read(0).await.map_err(|_| {
            io::Error::other("authentication failed: both sides need the same --secret-file")
        })?;
        if side == Side::Worker {
            channel.write(&[]).await?;
        }
        Ok(channel)
    }

    pub(super) async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.write(&serde_json::to_vec(message)?).await
    }

    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        Ok(serde_json::from_slice(&self.read(MAX_MESSAGE_LEN).await?)?)
    }

    async fn write(&mut self, body: &[u8]) -> io::Result<()> {
        let len = u32::try_from(body.len()).map_err(io::Error::other)?;
        let signed = [&self.outgoing.next_frame()[..], body].concat();
        let tag = hmac::sign(&self.outgoing.key, &signed);
        self.stream
            .write_all(&[&len.to_be_bytes()[..], body, tag.as_ref()].concat())
            .await
    }

    async fn read(&mut self, max_len: u32) -> io::Result<Vec<u8>> {
        let len = self.stream.read_u32().await?;
        if len > max_len {
            return Err(io::Error::other("a message is too large"));
        }
        let (mut signed, mut tag) = (self.incoming.next_frame(), [0; 32]);
        let start = signed.len();
        (&mut self.stream)
            .take(len.into())
            .read_to_end(&mut signed)
            .await?;
        self.stream.read_exact(&mut tag).await?;
        hmac::verify(&self.incoming.key, &signed, &tag)
            .map_err(|_| io::Error::other("a message is not authentic"))?;
        Ok(signed.split_off(start))
    }
}
