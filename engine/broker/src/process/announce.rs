//! Announces that the broker is ready: to scripts, to people, to a supervisor and to Testcontainers.

use std::io::{self, Write as _};
use std::net::SocketAddr;

use millrace_config::config::Config;

use super::write_error;
use crate::supervisor;

/// The listener addresses of a broker.
#[derive(Clone, Copy)]
pub(super) struct ListenerAddresses {
    pub(super) quic: SocketAddr,
    pub(super) kafka: Option<SocketAddr>,
    pub(super) http: Option<SocketAddr>,
}

/// Prints the banner and the `ready` line, and notifies the supervisor.
pub(super) fn ready(config: &Config, addresses: ListenerAddresses) {
    write_error(&banner(config, addresses));
    // Ignore errors: a supervisor that closed the pipe does not need the line.
    let _ = writeln!(io::stdout(), "{}", ready_line(addresses));
    let _ = io::stdout().flush();
    supervisor::notify("READY=1");
}

/// Logs the lines by which Testcontainers recognizes that Kafka serves clients, at any log level.
pub(super) fn kafka_ready_lines(node_id: u32) {
    for line in [
        format!("[BrokerLifecycleManager id={node_id}] Transitioning from RECOVERY to RUNNING"),
        format!("[KafkaRaftServer nodeId={node_id}] Kafka Server started"),
        format!("[KafkaServer id={node_id}] started"),
    ] {
        match tracing::enabled!(tracing::Level::INFO) {
            true => tracing::info!("{line}"),
            false => write_error(&format!("{line}\n")),
        }
    }
}

/// Formats the `ready` line, which gives scripts the addresses of the enabled listeners.
fn ready_line(ListenerAddresses { quic, kafka, http }: ListenerAddresses) -> String {
    let labeled = |name: &str, address: Option<SocketAddr>| {
        address.map_or_else(String::new, |address| format!(" {name}={address}"))
    };
    let (kafka, http) = (labeled("kafka", kafka), labeled("http", http));
    format!("ready quic={quic}{kafka}{http}")
}

/// Returns the address at which a local client reaches a listener.
pub(super) fn reachable(mut listener: SocketAddr) -> SocketAddr {
    if listener.ip().is_unspecified() {
        listener.set_ip(std::net::Ipv4Addr::LOCALHOST.into());
    }
    listener
}

/// Formats the startup banner with example commands.
fn banner(config: &Config, ListenerAddresses { quic, kafka, http }: ListenerAddresses) -> String {
    let local = reachable(quic);
    let broker = if local.port() == millrace_wire::DEFAULT_PORT {
        String::new()
    } else {
        format!(" --broker {local}")
    };
    let (version, data) = (env!("CARGO_PKG_VERSION"), config.data_dir.display());
    let watch = http.map_or_else(String::new, |http| {
        let console = reachable(http);
        let scheme = config.https().map_or("http", |_| "https");
        format!("  watch    curl {scheme}://{http}/metrics\n  console  {scheme}://{console}/\n")
    });
    // The example would fail on a listener that needs credentials.
    let first = config.kafka_listeners().into_iter().next();
    let needs_credentials =
        first.is_some_and(|it| it.protocol.requires_tls() || it.protocol.requires_sasl());
    let kafka = kafka
        .filter(|_| !needs_credentials)
        .map_or_else(String::new, |kafka| {
            let kafka = reachable(kafka);
            format!("  kafka    echo world | kcat -b {kafka} -P -t hello\n")
        });
    format!(
        "\nmillrace {version} on {quic}, data in {data}\n\
         \x20 create   millctl{broker} topic create hello\n\
         \x20 produce  echo world | millctl{broker} produce hello\n\
         \x20 consume  millctl{broker} consume hello\n\
         {kafka}{watch}\n"
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use millrace_config::config::Layers;

    fn listening_on(quic: &str) -> ListenerAddresses {
        ListenerAddresses {
            quic: quic.parse().unwrap(),
            kafka: None,
            http: None,
        }
    }

    #[test]
    fn the_ready_line_omits_disabled_listeners() {
        let mut addresses = listening_on("127.0.0.1:4000");
        assert_eq!(ready_line(addresses), "ready quic=127.0.0.1:4000");
        addresses.http = Some("[::1]:5000".parse().unwrap());
        assert_eq!(
            ready_line(addresses),
            "ready quic=127.0.0.1:4000 http=[::1]:5000"
        );
        addresses.kafka = Some("127.0.0.1:9092".parse().unwrap());
        assert_eq!(
            ready_line(addresses),
            "ready quic=127.0.0.1:4000 kafka=127.0.0.1:9092 http=[::1]:5000"
        );
    }

    #[test]
    fn the_banner_names_the_broker_where_it_is_not_the_default() {
        let config = Layers::default().build().unwrap().config;
        let mut default = listening_on("0.0.0.0:9644");
        default.kafka = Some("0.0.0.0:9092".parse().unwrap());
        default.http = Some("0.0.0.0:9645".parse().unwrap());
        let default = banner(&config, default);
        assert!(
            default.contains("console  http://127.0.0.1:9645/"),
            "{default}"
        );
        assert!(default.contains("millctl produce hello"), "{default}");
        assert!(default.contains("kcat -b 127.0.0.1:9092 -P"), "{default}");
        let other = banner(&config, listening_on("0.0.0.0:4000"));
        assert!(!other.contains("kcat"), "{other}");
        assert!(
            other.contains("millctl --broker 127.0.0.1:4000 produce hello"),
            "{other}"
        );
    }
}
