//! Tests how streams and connections between two shard endpoints wait and end.

use std::net::Ipv4Addr;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::{poll_once, zip};
use millrace_net::tls::SERVER_NAME;
use millrace_net::transport::{Connection, RecvStream, SendStream};
use millrace_net::{
    ConnectionLimits, EndpointOptions, Forwarding, ServerIdentity, ShardEndpoint, SocketOptions,
    TransportLimits, bind_group, outgoing_endpoint,
};
use quinn::{ConnectionError, ReadError, VarInt, WriteError};

use crate::support::{self, ClientExecutor};

const WINDOW: usize = 16 << 10;
const CODE: VarInt = VarInt::from_u32(7);

/// Runs `test` with the client's and the server's end of a connection. The server permits one stream
/// at a time, with a small window.
fn run(test: impl AsyncFnOnce(Connection, Connection) + Send + 'static) {
    ClientExecutor::run(async || {
        let directory = tempfile::tempdir().unwrap();
        let identity = ServerIdentity::in_data_dir(directory.path()).unwrap();
        let config = support::client_config(&identity.certificate_path());
        let (loopback, shards) = ((Ipv4Addr::LOCALHOST, 0).into(), support::shards(1));
        let mut group = bind_group(loopback, shards, &SocketOptions::default()).unwrap();
        let server = ShardEndpoint::start(EndpointOptions {
            socket: group.sockets.remove(0),
            forwarding: Forwarding::between(shards).remove(0),
            identity,
            transport: TransportLimits {
                stream_window: WINDOW as u32,
                streams: 1,
                ..TransportLimits::broker()
            },
            limits: ConnectionLimits::default(),
            spin: Duration::ZERO,
        });
        let server = server.unwrap();
        // The connection must keep its endpoint alive.
        let client = outgoing_endpoint(loopback, Duration::ZERO).unwrap();
        let connecting = client.connect(config, group.addr, SERVER_NAME).unwrap();
        drop(client);
        let (client, accepted) = zip(connecting, server.accept()).await;
        test(client.unwrap(), accepted.unwrap()).await;
        server.shut_down("done", support::TIMEOUT).await;
        assert_eq!(server.connections(), 0);
    });
}

/// Opens a stream, and returns the halves of the client and of the server.
async fn open(client: &Connection, server: &Connection) -> [(SendStream, RecvStream); 2] {
    let (mut send, receive) = client.open_bi().await.unwrap();
    send.write_chunk("x".into()).await.unwrap();
    let mut accepted = server.accept_bi().await.unwrap();
    assert_eq!(accepted.1.read_chunk(1).await, Ok(Some("x".into())));
    [(send, receive), accepted]
}

async fn read_all(receive: &mut RecvStream) -> Result<Vec<u8>, ReadError> {
    let (mut bytes, mut chunks) = (Vec::new(), [const { Bytes::new() }; 3]);
    while let Some(count) = receive.read_chunks(&mut chunks).await? {
        bytes.extend(chunks[..count].concat());
    }
    Ok(bytes)
}

#[test]
fn a_blocked_write_can_be_cancelled_and_continued() {
    run(async |client, server| {
        let [(mut send, _receive), (_send, mut receive)] = open(&client, &server).await;
        let parts: Vec<_> = support::chunks(40 * WINDOW, WINDOW / 3).collect();
        let mut chunks: Vec<_> = parts.iter().cloned().map(Bytes::from).collect();
        assert!(
            poll_once(send.write_all_chunks(&mut chunks))
                .await
                .is_none()
        );
        let writing = async {
            send.write_all_chunks(&mut chunks).await.unwrap();
            let stopped = send.stopped();
            drop(send);
            stopped.await
        };
        let (stopped, received) = zip(writing, read_all(&mut receive)).await;
        assert!(received == Ok(parts.concat()));
        assert_eq!((stopped, receive.read_chunk(1).await), (Ok(None), Ok(None)));
    });
}

#[test]
fn a_stop_wakes_a_blocked_writer_and_a_reset_is_reported_to_each_read() {
    run(async |client, server| {
        let [(mut send, _receive), (_send, mut receive)] = open(&client, &server).await;
        let (stopped, writing) = (send.stopped(), send.write_chunk(vec![1; 2 * WINDOW].into()));
        let stopping = async { receive.stop(CODE).unwrap() };
        let (outcomes, ()) = zip(zip(writing, stopped), stopping).await;
        assert_eq!(outcomes, (Err(WriteError::Stopped(CODE)), Ok(Some(CODE))));
    });
    run(async |client, server| {
        let [(mut send, _receive), (_send, mut receive)] = open(&client, &server).await;
        let resetting = async { send.reset(CODE).unwrap() };
        let (first, ()) = zip(receive.read_chunk(1), resetting).await;
        for outcome in [first, receive.read_chunk(1).await] {
            assert_eq!(outcome, Err(ReadError::Reset(CODE)));
        }
    });
}

#[test]
fn a_stream_frees_its_place_in_whatever_order_its_halves_are_dropped() {
    run(async |client, server| {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..40 {
            let [(a, b), (c, d)] = open(&client, &server).await;
            assert!(poll_once(client.open_bi()).await.is_none());
            let mut halves: [Box<dyn std::any::Any>; 4] =
                [Box::new(a), Box::new(b), Box::new(c), Box::new(d)];
            random.shuffle(&mut halves);
            for half in halves {
                drop(half);
                millrace_runtime::sleep(Duration::from_millis(random.u64(..2))).await;
            }
        }
    });
}

#[test]
fn a_close_ends_every_wait_on_both_sides() {
    run(async |client, server| {
        let [(mut send, mut receive), (_send, _receive)] = open(&client, &server).await;
        let (stopped, writing) = (send.stopped(), send.write_chunk(vec![1; 2 * WINDOW].into()));
        let streams = zip(zip(writing, stopped), receive.read_chunk(1));
        let opening = zip(client.open_bi(), server.accept_bi());
        let mut waits = pin!(zip(zip(streams, opening), client.closed()));
        assert!(poll_once(&mut waits).await.is_none());
        server.close(CODE, b"why");
        let ((((written, stopped), read), (opened, accepted)), reason) = waits.await;
        assert!(
            matches!(&reason, ConnectionError::ApplicationClosed(it) if it.error_code == CODE && it.reason == "why")
        );
        assert_eq!(written, Err(reason.clone().into()));
        assert_eq!(stopped, Err(reason.clone().into()));
        assert_eq!(read, Err(reason.clone().into()));
        assert_eq!(opened.err(), Some(reason));
        assert_eq!(accepted.err(), Some(ConnectionError::LocallyClosed));
    });
}

#[test]
fn the_last_handle_closes_a_connection_whose_received_data_stays_readable() {
    run(async |client, server| {
        let (mut send, receive) = client.open_bi().await.unwrap();
        drop((client, receive));
        send.write_chunk("last".into()).await.unwrap();
        send.finish().unwrap();
        assert_eq!(send.stopped().await, Ok(None));
        assert_eq!(server.close_reason(), None);
        drop(send);
        let reason = server.closed().await;
        assert!(matches!(reason, ConnectionError::ApplicationClosed(_)));
        let (_send, mut receive) = server.accept_bi().await.unwrap();
        assert_eq!(read_all(&mut receive).await, Ok(b"last".to_vec()));
    });
}
