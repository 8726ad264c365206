//! Broker settings whose reported value is computed instead of being read from the configuration.

use millrace_config::config::{Config, KafkaListener};
use millrace_operations::operations::layers::{ConfigSource, Layer};

use crate::admin::features::METADATA_RELEASE;

/// Kafka 4 has no such setting, but tools still derive the broker's release from it.
const PROTOCOL_VERSION: &str = "inter.broker.protocol.version";

/// Returns the documentation of a computed setting that the configuration does not have.
pub(super) fn help_of(name: &str) -> Option<&'static str> {
    let help =
        "The Kafka release that tools may assume. It is a constant and does not affect the broker.";
    (name == PROTOCOL_VERSION).then_some(help)
}

/// Returns the computed settings. They take the place of configured settings of the same name.
pub(super) fn settings(config: &Config) -> Vec<Layer> {
    let mut settings = vec![Layer::new(
        PROTOCOL_VERSION,
        METADATA_RELEASE,
        ConfigSource::Default,
    )];
    if !config.data_dirs.0.is_empty() {
        let paths: Vec<_> = config
            .data_dirs
            .0
            .iter()
            .map(|it| it.to_string_lossy())
            .collect();
        settings.push(Layer::new(
            "log.dirs",
            &paths.join(","),
            ConfigSource::StaticBroker,
        ));
    }
    if !config.named_listeners.is_empty() {
        settings.extend(of_listeners(&config.named_listeners));
    }
    settings
}

/// Describes the listeners that the broker serves. A controller listener is not among them.
fn of_listeners(listeners: &[KafkaListener]) -> [Layer; 3] {
    let bound = listeners.iter().flat_map(|listener| {
        let addresses = listener.bind.iter();
        addresses.map(|address| format!("{}://{address}", listener.name))
    });
    let advertised = listeners.iter().filter_map(|listener| {
        let (host, port) = listener.advertised.as_ref()?;
        Some(match host.contains(':') {
            true => format!("{}://[{host}]:{port}", listener.name),
            false => format!("{}://{host}:{port}", listener.name),
        })
    });
    let protocols = listeners.iter();
    let protocols = protocols.map(|it| format!("{}:{}", it.name, it.protocol.name()));
    let list =
        |name, items: Vec<String>| Layer::new(name, &items.join(","), ConfigSource::StaticBroker);
    [
        list("listeners", bound.collect()),
        list("advertised.listeners", advertised.collect()),
        list("listener.security.protocol.map", protocols.collect()),
    ]
}

#[cfg(test)]
mod tests {
    use millrace_config::config::ListenerProtocol;

    use super::*;

    #[test]
    fn named_listeners_are_reported_in_kafka_syntax() {
        let listener = |name, protocol, address: &str| {
            KafkaListener::new(name, protocol, vec![address.parse().expect("an address")])
        };
        let mut outside = listener("OUTSIDE", ListenerProtocol::SaslSsl, "[::]:9094");
        outside.advertised = Some(("2001:db8::1".to_owned(), 443));
        let internal = listener("INSIDE", ListenerProtocol::Plaintext, "0.0.0.0:9092");
        assert_eq!(
            of_listeners(&[internal, outside]).map(|layer| layer.value),
            [
                "INSIDE://0.0.0.0:9092,OUTSIDE://[::]:9094",
                "OUTSIDE://[2001:db8::1]:443",
                "INSIDE:PLAINTEXT,OUTSIDE:SASL_SSL",
            ]
        );
    }
}
