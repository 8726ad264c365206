//! The identity of the caller of an operation.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use millrace_controller::QUIC_LISTENER;
use millrace_model::BrokerId;
use millrace_replication::cluster::Operation;
use millrace_security::Principal;
use millrace_shard::audit::{Audit, ChangeKind, Origin, truncate};

use super::permissions::Permissions;

/// The caller of an operation and how it is connected.
#[derive(Clone, Copy)]
pub struct Caller<'a> {
    pub identity: CallerIdentity<'a>,
    /// The client id, if the client sent one.
    pub client_id: Option<&'a str>,
    pub address: IpAddr,
    pub protocol: Protocol,
    /// The listener that the client connected to.
    pub listener: &'a str,
    /// The ACLs that apply, or `None` if everything is allowed.
    pub permissions: Option<Permissions<'a>>,
    /// The audit log.
    pub audit: &'a Audit,
}

/// An authenticated identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallerIdentity<'a> {
    /// An unauthenticated client.
    Anonymous,
    /// A user who has logged in.
    User(&'a Principal),
    /// A broker of this cluster.
    Broker(BrokerId),
}

/// The protocol that a caller uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Kafka,
    Native,
    Http,
}

impl Protocol {
    /// Returns the name used in the audit file.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Kafka => "kafka",
            Self::Native => "native",
            Self::Http => "http",
        }
    }
}

/// The principal in the audit file for unauthenticated clients.
const ANONYMOUS: &str = "User:ANONYMOUS";

/// Maximum characters of a client id in the log.
const MAX_NAME_CHARS: usize = 100;

impl<'a> Caller<'a> {
    /// Returns the caller for operations that the broker itself initiates.
    pub fn of_broker(broker: BrokerId, audit: &'a Audit) -> Self {
        Self {
            identity: CallerIdentity::Broker(broker),
            client_id: None,
            address: IpAddr::V4(Ipv4Addr::LOCALHOST),
            protocol: Protocol::Native,
            listener: QUIC_LISTENER,
            permissions: None,
            audit,
        }
    }
}

impl Caller<'_> {
    /// Returns the broker id if the caller has authenticated as a broker of this cluster.
    pub fn broker(&self) -> Option<BrokerId> {
        match self.identity {
            CallerIdentity::Broker(broker) => Some(broker),
            CallerIdentity::Anonymous | CallerIdentity::User(_) => None,
        }
    }

    /// Records a change by this caller in the audit log: a log message, the operation and the
    /// resource type.
    pub fn audit_change(
        &self,
        message: &'static str,
        operation: Operation,
        resource: &'static str,
        subject: impl fmt::Display,
    ) {
        let operation = operation.name();
        let kind = ChangeKind {
            message,
            operation,
            resource,
        };
        self.audit
            .record_change(self, self.origin(), kind, &subject);
    }

    /// Returns the caller's details for the audit file.
    pub(super) fn origin(&self) -> Origin<'_> {
        let principal = match self.identity {
            CallerIdentity::Anonymous => ANONYMOUS.into(),
            CallerIdentity::User(user) => truncate(user.as_str()),
            CallerIdentity::Broker(broker) => format!("Broker:{broker}").into(),
        };
        Origin {
            principal: Some(principal),
            address: Some(self.address.to_canonical()),
            protocol: Some(self.protocol.name()),
            client_id: self.client_id.filter(|id| !id.is_empty()).map(truncate),
        }
    }
}

impl fmt::Display for Caller<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.identity {
            CallerIdentity::Anonymous => write!(f, "anonymous")?,
            CallerIdentity::User(user) => write!(f, "{}", user.as_str().escape_debug())?,
            CallerIdentity::Broker(broker) => write!(f, "broker {broker}")?,
        }
        if let Some(id) = self.client_id.filter(|id| !id.is_empty()) {
            let short: String = id.chars().take(MAX_NAME_CHARS).collect();
            write!(f, " as {short:?}")?;
        }
        let protocol = match self.protocol {
            Protocol::Kafka => "Kafka",
            Protocol::Native => "native",
            Protocol::Http => "HTTP",
        };
        let (address, listener) = (self.address.to_canonical(), self.listener);
        write!(
            f,
            " from {address} ({protocol} protocol, listener {listener})"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_is_formatted_as_one_line_with_any_client_id() {
        let caller = Caller {
            identity: CallerIdentity::Anonymous,
            client_id: Some("a\nb"),
            address: "::ffff:10.0.0.1".parse().unwrap(),
            protocol: Protocol::Kafka,
            listener: "KAFKA",
            permissions: None,
            audit: &Audit::default(),
        };
        let expected = "anonymous as \"a\\nb\" from 10.0.0.1 (Kafka protocol, listener KAFKA)";
        assert_eq!(caller.to_string(), expected);
    }
}
