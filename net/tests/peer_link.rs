//! Runs a connection between brokers over a link of 1 Gbit/s in virtual time. The leader saturates
//! a catch-up stream and sends one live byte at a time.
//!
//! `cargo test -p millrace-net --test net peer_link:: -- --ignored --nocapture` compares congestion
//! controllers.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use millrace_net::TransportLimits;
use quinn_proto::congestion::BbrConfig;
use quinn_proto::{
    ClientConfig, Connection, ConnectionHandle, DatagramEvent, Dir, Endpoint, ServerConfig,
    StreamId, TransportConfig,
};
use rustls_pki_types::PrivatePkcs8KeyDer;

const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);
const STEP: Duration = Duration::from_micros(50);
const BYTE_TIME: Duration = Duration::from_nanos(8);
const MTU: usize = 1452;

/// The link drops packets that would queue for longer. This equals 500 KB.
const MAX_QUEUEING: Duration = Duration::from_millis(4);

#[test]
fn live_data_overtakes_a_saturated_catch_up_stream() {
    let link = Link::new(leader_transport(), Duration::from_millis(1), 0.0);
    let totals = link.saturate(Duration::from_millis(200));
    assert!(!totals.was_blocked);
    assert!(totals.catch_up > 10 << 20, "{totals:?}");
    assert!(totals.catch_up / totals.live < 1 << 20, "{totals:?}");
}

#[test]
#[ignore = "measures"]
fn cubic_and_bbr() {
    const TIME: Duration = Duration::from_secs(2);
    for (round_trip_ms, loss) in [(1, 0.0), (1, 0.01), (10, 0.0), (10, 0.01)] {
        let (mut bbr, mut config) = (leader_transport(), BbrConfig::default());
        config.initial_window(millrace_wire::INITIAL_CONGESTION_WINDOW);
        bbr.congestion_controller_factory(Arc::new(config));
        for (name, transport) in [("CUBIC", leader_transport()), ("BBR", bbr)] {
            let link = Link::new(transport, Duration::from_millis(round_trip_ms), loss);
            let totals = link.saturate(TIME);
            println!(
                "{round_trip_ms:2} ms, loss {loss:4}, {name:5}: {:5.1} MB/s, {:4.1}% lost, live delay {:.1?}",
                totals.catch_up as f64 / TIME.as_secs_f64() / 1e6,
                totals.loss_rate * 100.0,
                TIME.div_f64(totals.live as f64),
            );
        }
    }
}

fn leader_transport() -> TransportConfig {
    let mut transport = TransportLimits::broker().to_quinn();
    transport.send_window(TransportLimits::LEADER_SEND_WINDOW.into());
    transport
}

/// The bytes received on each stream, and the fraction of the leader's packets that were lost.
#[derive(Debug, Default)]
struct Totals {
    catch_up: usize,
    live: usize,
    loss_rate: f64,
    /// Whether the live stream ever found the send window full.
    was_blocked: bool,
}

struct Link {
    leader: Host,
    follower: Host,
    now: Instant,
    delay: Duration,
    loss: f64,
    random: fastrand::Rng,
}

impl Link {
    fn new(transport: TransportConfig, round_trip: Duration, loss: f64) -> Self {
        let identity = rcgen::generate_simple_self_signed(["leader".to_owned()]).unwrap();
        let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
        let mut server =
            ServerConfig::with_single_cert(vec![identity.cert.der().clone()], key.into()).unwrap();
        server.transport_config(Arc::new(transport));
        let mut roots = rustls::RootCertStore::empty();
        roots.add(identity.cert.der().clone()).unwrap();
        let mut client = ClientConfig::with_root_certificates(Arc::new(roots)).unwrap();
        client.transport_config(Arc::new(TransportLimits::peer().to_quinn()));

        let now = Instant::now();
        let mut follower = Host::new(None, now);
        follower.connection = Some(
            follower
                .endpoint
                .connect(now, client, ADDRESS, "leader")
                .unwrap(),
        );
        Self {
            leader: Host::new(Some(Arc::new(server)), now),
            follower,
            now,
            delay: round_trip / 2,
            loss,
            random: fastrand::Rng::with_seed(1),
        }
    }

    fn saturate(mut self, time: Duration) -> Totals {
        let (live, catch_up) = (self.open(), self.open());
        self.leader
            .quic()
            .send_stream(catch_up)
            .set_priority(-1)
            .unwrap();
        let chunk = Bytes::from(vec![0; 256 << 10]);
        let (end, mut totals, mut live_sent) = (self.now + time, Totals::default(), 0);
        while self.now < end {
            let leader = self.leader.quic();
            while leader
                .send_stream(catch_up)
                .write_chunks(&mut [chunk.clone()])
                .is_ok()
            {}
            if live_sent == totals.live {
                match leader.send_stream(live).write(&[0]) {
                    Ok(len) => live_sent += len,
                    Err(_) => totals.was_blocked = true,
                }
            }
            self.step();
            totals.catch_up += self.follower.read(catch_up);
            totals.live += self.follower.read(live);
        }
        let path = self.leader.quic().stats().path;
        totals.loss_rate = path.lost_packets as f64 / path.sent_packets as f64;
        totals
    }

    fn open(&mut self) -> StreamId {
        let stream = self.run_until(|it| it.follower.quic().streams().open(Dir::Bi));
        self.follower
            .quic()
            .send_stream(stream)
            .write(&[0])
            .unwrap();
        self.run_until(|it| it.leader.quic().streams().accept(Dir::Bi))
    }

    fn run_until<T>(&mut self, result: impl Fn(&mut Self) -> Option<T>) -> T {
        loop {
            if let Some(result) = result(self) {
                return result;
            }
            self.step();
        }
    }

    fn step(&mut self) {
        self.now += STEP;
        let now = self.now;
        let mut transfer = |from: &mut Host, to: &mut Host| {
            from.receive(now);
            while let Some(packet) = from.transmit(now) {
                let is_full = from.busy_until > now + MAX_QUEUEING;
                if packet.len() <= MTU && !is_full && self.random.f64() >= self.loss {
                    from.busy_until =
                        from.busy_until.max(now) + BYTE_TIME * u32::try_from(packet.len()).unwrap();
                    to.incoming
                        .push_back((from.busy_until + self.delay, packet));
                }
            }
        };
        transfer(&mut self.leader, &mut self.follower);
        transfer(&mut self.follower, &mut self.leader);
        assert!(!self.follower.quic().is_closed());
    }
}

struct Host {
    endpoint: Endpoint,
    connection: Option<(ConnectionHandle, Connection)>,
    incoming: VecDeque<(Instant, BytesMut)>,
    /// The time at which the link will have sent all queued packets of this host.
    busy_until: Instant,
}

impl Host {
    fn new(server: Option<Arc<ServerConfig>>, now: Instant) -> Self {
        Self {
            endpoint: Endpoint::new(Arc::default(), server, true, Some([1; 32])),
            connection: None,
            incoming: VecDeque::new(),
            busy_until: now,
        }
    }

    fn quic(&mut self) -> &mut Connection {
        &mut self.connection.as_mut().unwrap().1
    }

    fn receive(&mut self, now: Instant) {
        while self.incoming.front().is_some_and(|(at, _)| *at <= now) {
            let (packet, reply) = (self.incoming.pop_front().unwrap().1, &mut Vec::new());
            match self
                .endpoint
                .handle(now, ADDRESS, None, None, packet, reply)
            {
                Some(DatagramEvent::ConnectionEvent(_, event)) => self.quic().handle_event(event),
                Some(DatagramEvent::NewConnection(incoming)) => {
                    self.connection =
                        Some(self.endpoint.accept(incoming, now, reply, None).unwrap());
                }
                Some(DatagramEvent::Response(_)) | None => {}
            }
        }
        if let Some((_, connection)) = &mut self.connection {
            connection.handle_timeout(now);
            while connection.poll().is_some() {}
        }
    }

    fn transmit(&mut self, now: Instant) -> Option<BytesMut> {
        let mut packet = Vec::new();
        let transmit = self
            .connection
            .as_mut()?
            .1
            .poll_transmit(now, 1, &mut packet)?;
        Some(packet[..transmit.size].into())
    }

    fn read(&mut self, stream: StreamId) -> usize {
        let mut stream = self.quic().recv_stream(stream);
        let (mut chunks, mut len) = (stream.read(true).unwrap(), 0);
        while let Ok(Some(chunk)) = chunks.next(usize::MAX) {
            len += chunk.bytes.len();
        }
        len
    }
}
