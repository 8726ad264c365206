//! Measures bare QUIC between a shard's endpoint, configured as in the embedded broker (same
//! settings and spinning, not pinned), and a client on the load generator's runtime.
//!
//! The broker does not allow unidirectional streams, so the probes use one direction of a
//! bidirectional stream.

use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_client::{ConnectOptions, Trust, bare_connection};
use millrace_engine::config::Layers;
use millrace_engine::metrics::thread_time;
use millrace_model::ShardCount;
use millrace_net::transport::{RecvStream, SendStream};
use millrace_net::{
    ConnectionLimits, EndpointOptions, Forwarding, ServerIdentity, ShardEndpoint, SocketOptions,
    TransportLimits, bind_group,
};
use millrace_runtime::{Class, Kind, RunningShard, StartOptions, spawn};
use quinn::Connection;

use super::probe::PAUSE;
use super::{Item, Probe};
use crate::BenchError;
use crate::measure::Latencies;

/// Bytes of a round trip, each way.
const MESSAGE_LEN: usize = 1024;

/// Bytes per stream write, the size of a large batch.
const CHUNK_LEN: usize = 256 << 10;

/// Maximum bytes per stream read on the shard.
const SHARD_READ_BYTES: usize = 256 << 10;

/// Maximum chunks per stream read on the client.
const CLIENT_READ_CHUNKS: usize = 64;

/// Warm-up as a fraction of the measured time, so that the windows can grow.
const WARM_UP: f64 = 0.2;

/// How long the shard waits at shutdown for clients to be notified.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// The service requested by the first byte of a stream.
#[repr(u8)]
enum Service {
    /// Discards all data until the client ends the stream.
    Discard = b's',
    /// Sends data for the number of nanoseconds given in the next eight bytes.
    Generate = b'p',
    /// Echoes all data.
    Echo = b'e',
}

/// Runs one QUIC probe. Must be called on the load generator's runtime.
pub(super) async fn measure(probe: Probe, time: Duration) -> Result<Item, BenchError> {
    let shard = Shard::start()?;
    let client = tokio::spawn({
        let options = shard.connect_options();
        async move {
            let connection = bare_connection(options).await?;
            let item = match probe {
                Probe::StreamUp => stream_up(&connection, time).await,
                Probe::StreamDown => stream_down(&connection, time).await,
                Probe::RoundTrip | Probe::RestedRoundTrip => {
                    round_trips(&connection, probe, time).await
                }
                other => panic!("{} is not a transport probe", other.name()),
            };
            connection.close(0_u32.into(), b"measured");
            item.map_err(|error| BenchError::Limits(format!("{}: {error}", probe.name())))
        }
    });
    let item = client.await.map_err(|error| limits_error(&error))?;
    let cpu_per_gb = shard.cpu_per_gb.try_recv().ok();
    super::blocking(move || shard.shut_down()).await?;
    Ok(Item {
        shard_cpu_seconds_per_gb: cpu_per_gb,
        ..item?
    })
}

fn limits_error(error: &dyn std::fmt::Display) -> BenchError {
    BenchError::Limits(format!("a bare QUIC connection: {error}"))
}

/// The error that ended a stream early.
type StreamError = Box<dyn std::error::Error + Send + Sync>;

async fn stream_up(connection: &Connection, time: Duration) -> Result<Item, StreamError> {
    let (mut send, mut receive) = connection.open_bi().await?;
    send.write_all(&[Service::Discard as u8]).await?;
    let chunk = Bytes::from(vec![7; CHUNK_LEN]);
    let warm_up_end = Instant::now() + time.mul_f64(WARM_UP);
    while Instant::now() < warm_up_end {
        send.write_all_chunks(&mut [chunk.clone()]).await?;
    }
    let (started_at, mut chunks) = (Instant::now(), 0);
    while started_at.elapsed() < time {
        send.write_all_chunks(&mut [chunk.clone()]).await?;
        chunks += 1;
    }
    send.finish()?;
    receive.read_to_end(0).await?;
    // The bytes in flight at the start and at the end of the measurement cancel out.
    let bytes = chunks * CHUNK_LEN as u64;
    Ok(Item::rate(
        Probe::StreamUp,
        chunks,
        bytes,
        started_at.elapsed(),
    ))
}

async fn stream_down(connection: &Connection, time: Duration) -> Result<Item, StreamError> {
    let (mut send, mut receive) = connection.open_bi().await?;
    let warm_up = time.mul_f64(WARM_UP);
    let nanos = u64::try_from((time + warm_up).as_nanos())?;
    send.write_all(&[Service::Generate as u8]).await?;
    send.write_all(&nanos.to_le_bytes()).await?;
    let (mut started_at, warm_up_end) = (None, Instant::now() + warm_up);
    let (mut bytes, mut count, mut last) = (0, 0, warm_up_end);
    loop {
        let mut chunks = [const { Bytes::new() }; CLIENT_READ_CHUNKS];
        let Some(read) = receive.read_chunks(&mut chunks).await? else {
            break;
        };
        last = Instant::now();
        if started_at.is_some() {
            bytes += chunks[..read].iter().map(Bytes::len).sum::<usize>();
            count += read as u64;
        } else if last >= warm_up_end {
            started_at = Some(last);
        }
    }
    let elapsed = last - started_at.ok_or("the stream ended too soon")?;
    Ok(Item::rate(Probe::StreamDown, count, bytes as u64, elapsed))
}

async fn round_trips(
    connection: &Connection,
    probe: Probe,
    time: Duration,
) -> Result<Item, StreamError> {
    let (mut send, mut receive) = connection.open_bi().await?;
    send.write_all(&[Service::Echo as u8]).await?;
    let (message, mut echo) = (Bytes::from(vec![7; MESSAGE_LEN]), vec![0; MESSAGE_LEN]);
    let mut latencies = Latencies::default();
    let warm_up_end = Instant::now() + time.mul_f64(WARM_UP);
    let end = warm_up_end + time;
    loop {
        let started_at = Instant::now();
        if started_at >= end {
            return Ok(Item::latency(probe, &latencies));
        }
        send.write_chunk(message.clone()).await?;
        receive.read_exact(&mut echo).await?;
        if started_at >= warm_up_end {
            latencies.record(started_at.elapsed());
        }
        if probe == Probe::RestedRoundTrip {
            // The runtime's timer is too coarse, and there is no other work to block.
            std::thread::sleep(PAUSE);
        }
    }
}

/// The server side: a shard with an endpoint.
struct Shard {
    directory: tempfile::TempDir,
    address: std::net::SocketAddr,
    /// CPU seconds per GB, reported for each stream that the shard sent or discarded before it ends
    /// that stream.
    cpu_per_gb: flume::Receiver<f64>,
    stop: flume::Sender<()>,
    running: RunningShard<()>,
}

impl Shard {
    fn start() -> Result<Self, BenchError> {
        let directory = tempfile::Builder::new()
            .prefix("millrace-limits.")
            .tempdir()?;
        let identity =
            ServerIdentity::in_data_dir(directory.path()).map_err(|error| limits_error(&error))?;
        let shard_count = ShardCount::MIN;
        let bind_address = std::net::SocketAddr::from((std::net::Ipv4Addr::LOCALHOST, 0));
        let group = bind_group(bind_address, shard_count, &SocketOptions::default());
        let group = group.map_err(|error| limits_error(&error))?;
        let socket = group.sockets.into_iter().next();
        let socket = socket.expect("a group has a socket for each shard");
        let config = Layers::default()
            .build()
            .map_err(|error| limits_error(&error))?;
        let spin = config.config.shard_spin.0;
        let (stop, stopped) = flume::bounded(1);
        let (sender, cpu_per_gb) = flume::unbounded();
        let start_options = StartOptions {
            name: "limits".to_owned(),
            core: None,
            kind: Kind::Uring,
        };
        let running = millrace_runtime::start(&start_options, move || async move {
            let serving = async move {
                let endpoint = ShardEndpoint::start(EndpointOptions {
                    socket,
                    forwarding: Forwarding::between(shard_count).remove(0),
                    identity,
                    transport: TransportLimits::broker(),
                    limits: ConnectionLimits::default(),
                    spin,
                });
                match endpoint {
                    Ok(endpoint) => serve(endpoint, stopped, sender).await,
                    Err(error) => eprintln!("millrace-bench: a shard's endpoint: {error}"),
                }
            };
            spawn(Class::Foreground, serving).await;
        });
        Ok(Self {
            directory,
            address: group.addr,
            cpu_per_gb,
            stop,
            running: running.map_err(|error| limits_error(&error))?,
        })
    }

    fn connect_options(&self) -> ConnectOptions {
        let certificate = self.directory.path().join("tls/cert.pem");
        ConnectOptions::new(self.address, Trust::File(certificate))
    }

    fn shut_down(self) -> Result<(), BenchError> {
        let _ = self.stop.send(()); // Fails only if the shard has already stopped.
        self.running.join().map_err(|error| limits_error(&error))
    }
}

async fn serve(endpoint: ShardEndpoint, stopped: flume::Receiver<()>, sender: flume::Sender<f64>) {
    let accepting = endpoint.clone();
    let accepting = spawn(Class::Foreground, async move {
        while let Some(connection) = accepting.accept().await {
            let sender = sender.clone();
            spawn(Class::Foreground, async move {
                while let Ok((send, receive)) = connection.accept_bi().await {
                    let sender = sender.clone();
                    // The client sees and reports any failure.
                    let stream = async move { drop(stream(send, receive, &sender).await) };
                    spawn(Class::Foreground, stream).detach();
                }
            })
            .detach();
        }
    });
    let _ = stopped.recv_async().await;
    endpoint.shut_down("measured", CLOSE_TIMEOUT).await;
    drop(accepting);
}

async fn stream(
    mut send: SendStream,
    mut receive: RecvStream,
    sender: &flume::Sender<f64>,
) -> Result<(), StreamError> {
    let mut service = [0];
    read_exact(&mut receive, &mut service).await?;
    match service[0] {
        code if code == Service::Discard as u8 => {
            let (before, mut bytes) = (thread_time(), 0);
            while let Some(chunk) = receive.read_chunk(SHARD_READ_BYTES).await? {
                bytes += chunk.len();
            }
            sender.send(per_gb(thread_time() - before, bytes))?;
        }
        code if code == Service::Generate as u8 => {
            let mut nanos = [0; 8];
            read_exact(&mut receive, &mut nanos).await?;
            let end = Instant::now() + Duration::from_nanos(u64::from_le_bytes(nanos));
            let chunk = Bytes::from(vec![7; CHUNK_LEN]);
            let (before, mut bytes) = (thread_time(), 0);
            while Instant::now() < end {
                send.write_all_chunks(&mut [chunk.clone()]).await?;
                bytes += chunk.len();
            }
            sender.send(per_gb(thread_time() - before, bytes))?;
        }
        _ => {
            while let Some(chunk) = receive.read_chunk(SHARD_READ_BYTES).await? {
                send.write_chunk(chunk).await?;
            }
        }
    }
    send.finish()?;
    Ok(())
}

async fn read_exact(receive: &mut RecvStream, mut buffer: &mut [u8]) -> Result<(), StreamError> {
    while !buffer.is_empty() {
        let chunk = receive.read_chunk(buffer.len()).await?;
        let bytes = chunk.ok_or("the stream ended early")?;
        buffer[..bytes.len()].copy_from_slice(&bytes);
        buffer = &mut buffer[bytes.len()..];
    }
    Ok(())
}

fn per_gb(elapsed: Duration, bytes: usize) -> f64 {
    elapsed.as_secs_f64() / (bytes as f64 / 1e9)
}
