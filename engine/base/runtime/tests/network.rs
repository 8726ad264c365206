//! Tests delivery, loss and failure notification in the simulated network.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use millrace_runtime::simulated::network::{
    Call, CloseReason, ConnectError, Connection, NetworkConditions, StreamReadError,
    StreamWriteError, Transport, address, connect, is_refused, listen,
};
use millrace_runtime::simulated::{ProcessId, ShardId, World};
use millrace_runtime::{now, sleep};

const SERVER: ProcessId = ProcessId(1);
const CLIENT: ProcessId = ProcessId(2);
const PORT: u16 = 9092;
const TIMEOUT: Duration = Duration::from_secs(1);
const RUN_TIME: Duration = Duration::from_secs(60);

fn call(transport: Transport) -> Call {
    Call {
        to: SocketAddr::new(address(SERVER), PORT),
        shard: None,
        transport,
        name: Some("client".into()),
        timeout: TIMEOUT,
    }
}

/// Echoes the data of every stream of every connection.
async fn echo(transport: Transport) {
    let listener = listen(PORT, transport, Some("server".into()));
    loop {
        let connection = listener.accept().await;
        millrace_runtime::spawn(millrace_runtime::Class::Foreground, respond(connection)).detach();
    }
}

async fn respond(connection: Connection) {
    while let Ok((send, recv)) = connection.accept().await {
        let copying = async move {
            while let Ok(Some(bytes)) = recv.read(10_000).await {
                if send.write(&bytes).await.is_err() {
                    return;
                }
            }
            send.finish();
            let _ = send.stopped().await;
        };
        millrace_runtime::spawn(millrace_runtime::Class::Foreground, copying).detach();
    }
}

fn world_with_server(seed: u64, transport: Transport) -> World {
    let world = World::new(seed);
    world.start(SERVER, ShardId(0), async move { echo(transport).await });
    world
}

async fn stream(
    transport: Transport,
) -> (
    Connection,
    millrace_runtime::simulated::network::Outgoing,
    millrace_runtime::simulated::network::Incoming,
) {
    let connection = connect(call(transport)).await.unwrap();
    let (send, recv) = match transport {
        Transport::Tcp => connection.accept().await.unwrap(),
        Transport::Quic => connection.open().unwrap(),
    };
    (connection, send, recv)
}

#[test]
fn bytes_arrive_complete_and_in_order_under_any_network_conditions() {
    for (seed, transport) in [
        (1, Transport::Tcp),
        (2, Transport::Quic),
        (3, Transport::Tcp),
        (4, Transport::Quic),
    ] {
        let world = world_with_server(seed, transport);
        world.set_conditions(NetworkConditions {
            max_delay: Duration::from_millis(20),
            loss_per_mille: 100,
        });
        let sent: Vec<u8> = (0..3_000_000_u32).map(|at| (at / 7) as u8).collect();
        let expected = sent.clone();
        let received = world.start(CLIENT, ShardId(0), async move {
            let (_connection, send, recv) = stream(transport).await;
            let sending = async {
                send.write(&sent).await.unwrap();
                assert!(send.finish() && !send.finish());
                std::future::pending::<()>().await;
            };
            let reading = async {
                let mut received = Vec::new();
                while let Some(bytes) = recv.read(70_000).await.unwrap() {
                    received.extend_from_slice(&bytes);
                }
                received
            };
            let sending = async {
                sending.await;
                Vec::new()
            };
            futures_lite::future::or(reading, sending).await
        });
        assert!(world.run_until(RUN_TIME, || received.has_result()));
        assert!(received.take().unwrap() == expected);
    }
}

#[test]
fn silence_times_out_with_quic_but_not_with_tcp() {
    for transport in [Transport::Quic, Transport::Tcp] {
        let world = world_with_server(1, transport);
        let (observed, reported) = (Rc::new(RefCell::new(None)), Rc::new(RefCell::new(None)));
        let (observer, sender) = (Rc::clone(&observed), Rc::clone(&reported));
        world.start(CLIENT, ShardId(0), async move {
            let (connection, send, recv) = stream(transport).await;
            send.write(b"before").await.unwrap();
            let _ = recv.read(100).await.unwrap();
            sender.replace(Some(()));
            sleep(TIMEOUT / 2).await;
            send.write(b"after").await.unwrap();
            observer.replace(Some(recv.read(100).await));
            drop(connection);
        });
        assert!(world.run_until(RUN_TIME, || reported.borrow().is_some()));
        world.cut(CLIENT, SERVER);
        world.run_for(TIMEOUT * 4);
        world.heal_cut(CLIENT, SERVER);
        world.run_for(TIMEOUT);
        let observed = observed.take().unwrap();
        match transport {
            Transport::Quic => {
                assert_eq!(observed, Err(StreamReadError::Lost(CloseReason::TimedOut)))
            }
            Transport::Tcp => assert_eq!(observed.unwrap().unwrap(), "after"),
        }
    }
}

#[test]
fn a_retransmitted_attempt_opens_at_most_one_connection() {
    for transport in [Transport::Quic, Transport::Tcp] {
        for (from, to, timeout, expected) in [
            (CLIENT, SERVER, RUN_TIME, 1),
            (SERVER, CLIENT, RUN_TIME, 1),
            (CLIENT, SERVER, TIMEOUT, 0),
        ] {
            let (world, accepted) = (World::new(1), Rc::new(Cell::new(0)));
            let counter = Rc::clone(&accepted);
            world.start(SERVER, ShardId(0), async move {
                let listener = listen(PORT, transport, None);
                loop {
                    listener.accept().await;
                    counter.update(|it| it + 1);
                }
            });
            world.cut(from, to);
            world.start(CLIENT, ShardId(0), async move {
                let attempt = async { drop(connect(call(transport)).await) };
                futures_lite::future::or(attempt, sleep(timeout)).await;
            });
            world.run_for(TIMEOUT * 4);
            world.heal_cut(from, to);
            world.run_for(TIMEOUT);
            assert_eq!(accepted.get(), expected, "{transport:?} from {from:?}");
        }
    }
}

#[test]
fn a_pause_is_survived_if_it_is_short() {
    for (pause, survives) in [(TIMEOUT / 3, true), (TIMEOUT * 3, false)] {
        let world = world_with_server(1, Transport::Quic);
        let outcome = world.start(CLIENT, ShardId(0), async move {
            let (_connection, send, recv) = stream(Transport::Quic).await;
            let mut received = 0;
            while send.write(b"x").await.is_ok() && recv.read(100).await.is_ok() {
                received += 1;
                if received == 20 {
                    return true;
                }
                sleep(Duration::from_millis(50)).await;
            }
            false
        });
        world.run_for(Duration::from_millis(200));
        world.pause(SERVER);
        world.run_for(pause);
        world.resume(SERVER);
        assert!(world.run_until(RUN_TIME, || outcome.has_result()));
        assert_eq!(outcome.take(), Some(survives));
    }
}

#[test]
fn each_transport_detects_process_exit() {
    for (transport, reason) in [
        (Transport::Tcp, CloseReason::Reset),
        (Transport::Quic, CloseReason::TimedOut),
    ] {
        let world = world_with_server(1, transport);
        let outcome = world.start(CLIENT, ShardId(0), async move {
            let (connection, send, _recv) = stream(transport).await;
            send.write(b"x").await.unwrap();
            let lost = connection.closed().await;
            assert_eq!(
                send.write(b"x").await,
                Err(StreamWriteError::Lost(lost.clone()))
            );
            (
                now(),
                lost,
                is_refused(call(transport).to, transport, TIMEOUT).await,
            )
        });
        world.run_for(Duration::from_millis(100));
        world.kill(SERVER);
        assert!(world.run_until(RUN_TIME, || outcome.has_result()));
        let (_, lost, refused) = outcome.take().unwrap();
        assert_eq!((lost, refused), (reason, Some(true)));
        let retry = world.start(CLIENT, ShardId(0), async move {
            connect(call(Transport::Tcp)).await.map(drop)
        });
        world.run_for(TIMEOUT);
        assert_eq!(retry.take(), Some(Err(ConnectError::Refused)));
    }
}

#[test]
fn close_and_reset_codes_reach_the_peer() {
    let world = World::new(5);
    let server = world.start(SERVER, ShardId(0), async {
        let listener = listen(PORT, Transport::Quic, None);
        let connection = listener.accept().await;
        assert_eq!(connection.peer_name(), Some("client"));
        let (send, recv) = connection.accept().await.unwrap();
        recv.stop(7);
        send.reset(8);
        let (send, recv) = connection.accept().await.unwrap();
        assert_eq!(recv.read(10).await.unwrap().unwrap(), "all");
        assert_eq!(recv.read(10).await, Ok(None));
        drop((send, recv));
        sleep(Duration::from_millis(100)).await;
        connection.close(9, b"enough");
    });
    let client = world.start(CLIENT, ShardId(0), async {
        let connection = connect(call(Transport::Quic)).await.unwrap();
        let (send, recv) = connection.open().unwrap();
        send.write(b"x").await.unwrap();
        assert_eq!(send.stopped().await, Ok(Some(7)));
        assert_eq!(send.write(b"x").await, Err(StreamWriteError::Stopped(7)));
        assert_eq!(recv.read(10).await, Err(StreamReadError::Reset(8)));
        let (send, _recv) = connection.open().unwrap();
        send.write(b"all").await.unwrap();
        send.finish();
        assert_eq!(send.stopped().await, Ok(None));
        connection.closed().await
    });
    assert!(world.run_until(RUN_TIME, || server.has_result() && client.has_result()));
    let reason = "enough".into();
    assert_eq!(client.take(), Some(CloseReason::Closed { code: 9, reason }));
}
