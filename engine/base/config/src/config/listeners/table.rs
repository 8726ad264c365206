//! Parses `listeners`, `advertised.listeners` and the settings that give their names a meaning.

use std::collections::BTreeMap;

use millrace_model::sort;
use millrace_replication::cluster::{MAX_ENDPOINTS, MAX_NAME_LEN};

use super::super::images::is_bitnami_variable;
use super::super::sourced::{Layer, Origin, Report, SourcedValue};
use super::super::value::is_none;
use super::ListenerProtocol;

const LISTENERS: &str = "listeners";
const ADVERTISED: &str = "advertised.listeners";
const PROTOCOLS: &str = "listener.security.protocol.map";

/// The name of a listener that is written without one.
const DEFAULT_NAME: &str = "PLAINTEXT";

/// A listener with one of these in its name is never assumed to be `PLAINTEXT`.
const SECURED_NAMES: [&str; 3] = ["SASL", "SSL", "TLS"];

const WILDCARD: &str = "clients on other machines cannot connect to a wildcard address; write a host name, or leave the host empty";

/// Maximum number of named listeners. A broker registers two more endpoints beside them.
const MAX_LISTENERS: usize = MAX_ENDPOINTS - 2;

/// The listeners with their protocols and their addresses, which are still text.
#[derive(Debug)]
pub(in super::super) struct Table {
    /// The named listeners, the inter-broker listener first, or only the adaptive port.
    pub(in super::super) clients: Vec<Client>,
    pub(in super::super) controller: Controller,
    /// Whether the lists are valid. If not, listeners may be missing from `clients`.
    pub(super) is_complete: bool,
}

/// A listener for clients.
#[derive(Debug)]
pub(in super::super) struct Client {
    pub(super) name: String,
    pub(super) protocol: ListenerProtocol,
    /// The listen address. `None` if `listeners` is not set.
    pub(in super::super) address: Option<SourcedValue>,
    pub(in super::super) advertised: Option<SourcedValue>,
}

/// Kafka's controller listeners. Only the first one is used, as the address of QUIC.
#[derive(Debug)]
pub(in super::super) struct Controller {
    pub(super) names: Vec<String>,
    /// `None` if no protocol is given and none can be assumed.
    pub(in super::super) protocol: Option<ListenerProtocol>,
    pub(in super::super) address: Option<SourcedValue>,
    pub(in super::super) advertised: Option<SourcedValue>,
}

/// An element of a list of listeners.
#[derive(Clone)]
struct Endpoint {
    name: String,
    address: SourcedValue,
}

impl Table {
    /// Parses the lists, and sets the key `kafka` if they describe the adaptive port.
    pub(in super::super) fn parse(layer: &mut Layer, report: &mut Report) -> Self {
        derive_listeners(layer);
        let mut reader = Reader {
            layer,
            report,
            protocols: BTreeMap::new(),
            is_complete: true,
        };
        let table = reader.table();
        if let (false, Some(address)) = (table.is_named(), table.adaptive_address()) {
            layer.set("kafka", SourcedValue { rank: 1, ..address });
            // Settings with a prefix refer to the name in `listeners`.
            if layer.prefixed.is_empty() {
                layer.others.remove(LISTENERS);
            }
        }
        table
    }

    pub(super) fn is_named(&self) -> bool {
        self.clients
            .iter()
            .all(|it| it.protocol != ListenerProtocol::Adaptive)
    }

    pub(in super::super) fn has_tls_listener(&self) -> bool {
        self.clients.iter().any(|it| it.protocol.requires_tls())
    }

    fn adaptive_address(&self) -> Option<SourcedValue> {
        self.clients.first()?.address.clone()
    }
}

/// Applies the rule of Apache's and Confluent's images: without `listeners`, the broker listens on
/// the advertised ports of all interfaces.
fn derive_listeners(layer: &mut Layer) {
    let Some(advertised) = layer.kafka(ADVERTISED) else {
        return;
    };
    if layer.kafka(LISTENERS).is_some()
        || advertised.origin != Origin::KafkaVariable
        || is_bitnami_variable(advertised)
    {
        return;
    }
    // The broker never listens on more interfaces than an explicit `kafka` address allows. On the
    // adaptive port that address takes precedence, and named listeners use its host.
    let host = match layer.effective("kafka").text.trim().rsplit_once(':') {
        Some((host, _)) if !layer.is_default("kafka") => host,
        _ => "0.0.0.0",
    };
    let listener = |element: &str| {
        let (name, address) = element.split_once("://")?;
        Some(format!("{name}://{host}:{}", address.rsplit_once(':')?.1))
    };
    let listeners: Vec<String> = advertised.elements().filter_map(listener).collect();
    if !listeners.is_empty() {
        let derived = SourcedValue {
            origin: Origin::Image,
            ..advertised.with_text(listeners.join(","))
        };
        layer.set_kafka(LISTENERS, derived);
    }
}

struct Reader<'a> {
    layer: &'a Layer,
    report: &'a mut Report,
    protocols: BTreeMap<String, ListenerProtocol>,
    is_complete: bool,
}

impl Reader<'_> {
    fn table(&mut self) -> Table {
        self.read_protocols();
        let names: Vec<String> = match self.layer.kafka("controller.listener.names") {
            Some(names) => names.elements().map(str::to_ascii_uppercase).collect(),
            None => vec!["CONTROLLER".to_owned()],
        };
        let (listeners, advertised) = (self.endpoints(LISTENERS), self.endpoints(ADVERTISED));
        let controller_address = |endpoints: &[Endpoint]| address_of(endpoints, names.first()?);
        let (address, advertised_address) = (
            controller_address(&listeners),
            controller_address(&advertised),
        );
        let client_endpoints = |mut endpoints: Vec<Endpoint>| {
            endpoints.retain(|it| !names.contains(&it.name) && !is_none(&it.address.text));
            endpoints
        };
        let (listeners, advertised) = (client_endpoints(listeners), client_endpoints(advertised));
        if let [listener] = listeners.as_slice() {
            self.assume_plaintext(&listener.name, &names);
        }
        let is_plaintext =
            |it: &Endpoint| self.protocol_of(&it.name) == Some(ListenerProtocol::Plaintext);
        let is_unsecured = listeners.iter().all(is_plaintext);
        let clients = match listeners.len() <= 1 && is_unsecured {
            true => vec![self.adaptive(listeners.first(), &advertised)],
            false => self.named_clients(&listeners, &advertised),
        };
        let protocol = names.first().and_then(|name| self.protocol_of(name));
        Table {
            clients,
            controller: Controller {
                protocol: protocol.or(is_unsecured.then_some(ListenerProtocol::Plaintext)),
                names,
                address,
                advertised: advertised_address.filter(|it| !is_wildcard(it)),
            },
            is_complete: self.is_complete,
        }
    }

    fn reject(&mut self, configured: &SourcedValue, reason: impl Into<String>) {
        self.is_complete = false;
        self.report.reject(configured.rejected(reason));
    }

    fn read_protocols(&mut self) {
        let Some(configured) = self.layer.kafka(PROTOCOLS) else {
            return;
        };
        for element in configured.elements() {
            let pair = element.split_once(':').and_then(|(name, protocol)| {
                let protocol = ListenerProtocol::from_name(protocol.trim())?;
                Some((name.trim().to_ascii_uppercase(), protocol))
            });
            let Some((name, protocol)) = pair else {
                let constraint = "NAME:PLAINTEXT, NAME:SSL, NAME:SASL_PLAINTEXT or NAME:SASL_SSL";
                self.reject(configured, format!("`{element}` is not {constraint}"));
                continue;
            };
            let before = self.protocols.insert(name.clone(), protocol);
            if before.is_some_and(|before| before != protocol) {
                self.reject(configured, format!("{name} has two protocols"));
            }
        }
    }

    fn protocol_of(&self, name: &str) -> Option<ListenerProtocol> {
        let mapped = self.protocols.get(name).copied();
        mapped.or_else(|| ListenerProtocol::from_name(name))
    }

    /// Makes the only listener `PLAINTEXT` if it has no protocol and nothing suggests that it was
    /// meant to be secured, such as a misspelling of its name in the protocol map.
    fn assume_plaintext(&mut self, name: &str, controllers: &[String]) {
        let secures_an_unknown_name = self.protocols.iter().any(|(other, protocol)| {
            *protocol != ListenerProtocol::Plaintext
                && ListenerProtocol::from_name(other).is_none()
                && !controllers.contains(other)
        });
        if self.protocol_of(name).is_some()
            || !self.is_complete
            || secures_an_unknown_name
            || SECURED_NAMES.iter().any(|part| name.contains(part))
        {
            return;
        }
        self.protocols
            .insert(name.to_owned(), ListenerProtocol::Plaintext);
        self.report.add_warning(format!(
            "the listener {name} has no security protocol and is served as PLAINTEXT; add {name}:PLAINTEXT to {PROTOCOLS}"
        ));
    }

    fn endpoints(&mut self, setting: &str) -> Vec<Endpoint> {
        let mut endpoints: Vec<Endpoint> = Vec::new();
        let Some(configured) = self.layer.kafka(setting) else {
            return endpoints;
        };
        for element in configured.elements() {
            let (name, address) = element.split_once("://").unwrap_or((DEFAULT_NAME, element));
            let name = name.to_ascii_uppercase();
            let is_legal = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
            let address = address.trim_end_matches('/');
            if name.is_empty() || name.len() > MAX_NAME_LEN || !name.chars().all(is_legal) {
                let reason = "a name has letters, digits, `_` and `-`";
                self.reject(
                    configured,
                    format!("`{element}` is not NAME://host:port; {reason}"),
                );
            } else if endpoints.iter().any(|existing| existing.name == name) {
                self.reject(configured, format!("two listeners are named {name}"));
            } else {
                let address = configured.with_text(address);
                endpoints.push(Endpoint { name, address });
            }
        }
        endpoints
    }

    fn adaptive(&mut self, listener: Option<&Endpoint>, advertised: &[Endpoint]) -> Client {
        let name = listener.map_or(DEFAULT_NAME, |listener| &listener.name);
        // With one listener on each side the names need not match, unless that hides a protocol.
        let own_advertised = match advertised {
            [endpoint]
                if self
                    .protocol_of(&endpoint.name)
                    .is_none_or(|it| it == ListenerProtocol::Plaintext) =>
            {
                Some(endpoint.address.clone())
            }
            _ => {
                self.check_advertised(advertised, |advertised| advertised == name);
                address_of(advertised, name)
            }
        };
        if own_advertised.as_ref().is_some_and(is_wildcard) {
            self.report.add_warning(format!("{ADVERTISED}: {WILDCARD}"));
        }
        let configured = self.layer.kafka(LISTENERS);
        if let (None, Some(map)) = (configured, self.layer.kafka(PROTOCOLS))
            && self.protocol_of(name) != Some(ListenerProtocol::Plaintext)
        {
            self.reject(
                map,
                "it secures the default listener PLAINTEXT; set listeners too",
            );
        }
        let address = listener.map(|listener| listener.address.clone());
        Client {
            name: name.to_owned(),
            protocol: ListenerProtocol::Adaptive,
            address: address.or_else(|| configured.map(|configured| configured.with_text("none"))),
            advertised: own_advertised,
        }
    }

    fn named_clients(&mut self, listeners: &[Endpoint], advertised: &[Endpoint]) -> Vec<Client> {
        self.check_advertised(advertised, |name| {
            listeners.iter().any(|it| it.name == name)
        });
        for Endpoint { name, address } in advertised {
            if is_wildcard(address) {
                self.reject(address, format!("{name}: {WILDCARD}"));
            }
        }
        if let Some(extra) = listeners.get(MAX_LISTENERS) {
            let reason = format!("a broker has at most {MAX_LISTENERS} listeners for clients");
            self.reject(&extra.address, reason);
        }
        let mut clients = Vec::new();
        for Endpoint { name, address } in listeners {
            let Some(protocol) = self.protocol_of(name) else {
                let reason = format!(
                    "the listener {name} has no security protocol; add it to {PROTOCOLS}, as in {name}:PLAINTEXT or {name}:SASL_SSL"
                );
                self.reject(address, reason);
                continue;
            };
            let has_host = !["0.0.0.0:", "[::]:", "*:", ":"]
                .iter()
                .any(|wildcard| address.text.starts_with(wildcard));
            let own_advertised = (advertised.is_empty() && has_host && address.text.contains(':'))
                .then(|| address.clone());
            clients.push(Client {
                name: name.clone(),
                protocol,
                address: Some(address.clone()),
                advertised: address_of(advertised, name).or(own_advertised),
            });
        }
        if let Some(name) = self.inter_broker(listeners, advertised) {
            sort::by_key(&mut clients, |client| client.name != name);
        }
        clients
    }

    fn check_advertised(&mut self, advertised: &[Endpoint], exists: impl Fn(&str) -> bool) {
        for Endpoint { name, address } in advertised {
            if !exists(name) {
                self.reject(
                    address,
                    format!("{name} is not among the names in {LISTENERS}"),
                );
            }
        }
    }

    /// Returns the name of the inter-broker listener.
    fn inter_broker(&mut self, listeners: &[Endpoint], advertised: &[Endpoint]) -> Option<String> {
        let candidates = match advertised.is_empty() {
            true => listeners,
            false => advertised,
        };
        let by_name = self.layer.kafka("inter.broker.listener.name");
        let Some(configured) = by_name.or(self.layer.kafka("security.inter.broker.protocol"))
        else {
            let default = candidates.iter().find(|it| it.name == DEFAULT_NAME);
            return default.or(candidates.first()).map(|it| it.name.clone());
        };
        let name = configured.text.to_ascii_uppercase();
        if address_of(candidates, &name).is_none() {
            self.reject(
                configured,
                format!("{name} is not an advertised listener for clients"),
            );
        }
        Some(name)
    }
}

fn is_wildcard(address: &SourcedValue) -> bool {
    address.text.starts_with("0.0.0.0:") || address.text.starts_with("[::]:")
}

fn address_of(endpoints: &[Endpoint], name: &str) -> Option<SourcedValue> {
    let endpoint = endpoints.iter().find(|endpoint| endpoint.name == name)?;
    Some(endpoint.address.clone())
}
