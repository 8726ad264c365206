//! Listener names used in broker endpoints.
//!
//! A broker registers [`QUIC_LISTENER`], [`KAFKA_LISTENER`] and one endpoint for each named Kafka
//! listener. Earlier releases know only the first two.

use millrace_replication::cluster::{Broker, Endpoint};

/// The listener of the native protocol.
pub const QUIC_LISTENER: &str = "QUIC";

/// The default port of the Kafka protocol. A broker with named listeners registers its first one
/// under this name as well.
pub const KAFKA_LISTENER: &str = "KAFKA";

/// Returns the endpoint name of a named listener. Listener names are upper case, so the lower-case
/// form of a reserved name cannot collide with another one.
#[must_use]
pub fn endpoint_name(listener: &str) -> &str {
    match listener {
        QUIC_LISTENER => "quic",
        KAFKA_LISTENER => "kafka",
        name => name,
    }
}

/// Returns the endpoint of `broker` for Kafka clients that connected to the endpoint `name` of any
/// broker. A broker without named listeners serves them all on its default port.
#[must_use]
pub fn kafka_endpoint<'a>(broker: &'a Broker, name: &str) -> Option<&'a Endpoint> {
    find(&broker.endpoints, name)
}

fn find<'a>(endpoints: &'a [Endpoint], name: &str) -> Option<&'a Endpoint> {
    let is_named = |it: &Endpoint| !matches!(it.listener.as_str(), QUIC_LISTENER | KAFKA_LISTENER);
    let name = match endpoints.iter().any(is_named) {
        true => name,
        false => KAFKA_LISTENER,
    };
    endpoints.iter().find(|it| it.listener == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the position of the endpoint that a client of `name` is sent to.
    fn position(registered: &[&str], name: &str) -> Option<u16> {
        let endpoint = |(port, listener): (u16, &&str)| Endpoint {
            listener: (*listener).to_owned(),
            host: "host".to_owned(),
            port,
        };
        let endpoints: Vec<_> = (0..).zip(registered).map(endpoint).collect();
        find(&endpoints, name).map(|endpoint| endpoint.port)
    }

    #[test]
    fn a_broker_without_named_listeners_is_reported_under_every_name() {
        assert_eq!(position(&["QUIC", "KAFKA"], "OUTSIDE"), Some(1));
        assert_eq!(position(&["QUIC", "KAFKA"], KAFKA_LISTENER), Some(1));
        assert_eq!(position(&["QUIC"], "OUTSIDE"), None);
    }

    #[test]
    fn named_listeners_are_matched_by_name() {
        let registered = ["QUIC", "KAFKA", "INSIDE", "kafka"];
        assert_eq!(position(&registered, "INSIDE"), Some(2));
        assert_eq!(position(&registered, "OUTSIDE"), None);
        assert_eq!(position(&registered, KAFKA_LISTENER), Some(1));
        assert_eq!(position(&registered, endpoint_name("KAFKA")), Some(3));
        assert_eq!(position(&registered, endpoint_name("QUIC")), None);
    }
}
