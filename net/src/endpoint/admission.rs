//! Admission control for new connections.

use std::time::Duration;

/// A shard's limits on connections and handshakes.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionLimits {
    /// Maximum connections on this shard, including handshakes. Further connections are closed with
    /// an error.
    pub connections: usize,
    /// Maximum concurrent handshakes. Further attempts are ignored; the client resends its first
    /// datagram after about a second.
    pub handshakes: usize,
    /// Number of concurrent handshakes above which clients must validate their address with a QUIC
    /// retry, so that spoofed addresses cost no handshakes.
    pub retry_above: usize,
    /// Timeout for a handshake.
    pub handshake_timeout: Duration,
}

impl Default for ConnectionLimits {
    /// Allows 1,024 connections per shard, about 100 KiB each while idle. A handshake needs the
    /// same memory and about a millisecond of CPU, so 512 use 50 MiB and finish in half a second.
    /// This admits a thousand simultaneous clients on two shards.
    fn default() -> Self {
        Self {
            connections: 1024,
            handshakes: 512,
            retry_above: 64,
            handshake_timeout: Duration::from_secs(10),
        }
    }
}

/// The decision on a connection attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AdmissionDecision {
    /// Complete the handshake.
    Accept,
    /// Complete the handshake, then close with a "too many connections" error.
    Reject,
    /// Require address validation first.
    Retry,
    /// Ignore the attempt; the client will retry.
    Postpone,
}

/// Whether a client's address has been validated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Address {
    Validated,
    Unvalidated,
}

impl ConnectionLimits {
    /// Decides on an attempt. `connections` includes the `handshakes` in progress.
    pub(super) fn decide(
        &self,
        address: Address,
        handshakes: usize,
        connections: usize,
    ) -> AdmissionDecision {
        if handshakes >= self.handshakes {
            AdmissionDecision::Postpone
        } else if address == Address::Unvalidated && handshakes >= self.retry_above {
            AdmissionDecision::Retry
        } else if connections >= self.connections {
            AdmissionDecision::Reject
        } else {
            AdmissionDecision::Accept
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: ConnectionLimits = ConnectionLimits {
        connections: 10,
        handshakes: 4,
        retry_above: 2,
        handshake_timeout: Duration::from_secs(1),
    };

    #[test]
    fn each_limit_has_its_admission_decision() {
        use Address::{Unvalidated, Validated};
        let table = [
            (Unvalidated, 0, 0, AdmissionDecision::Accept),
            (Unvalidated, 1, 9, AdmissionDecision::Accept),
            (Unvalidated, 1, 10, AdmissionDecision::Reject),
            (Unvalidated, 2, 0, AdmissionDecision::Retry),
            (Unvalidated, 3, 10, AdmissionDecision::Retry),
            (Validated, 2, 0, AdmissionDecision::Accept),
            (Validated, 3, 10, AdmissionDecision::Reject),
            (Validated, 4, 0, AdmissionDecision::Postpone),
            (Unvalidated, 4, 10, AdmissionDecision::Postpone),
        ];
        for (address, handshakes, connections, expected) in table {
            let result = LIMITS.decide(address, handshakes, connections);
            assert_eq!(result, expected, "{address:?} {handshakes} {connections}");
        }
    }
}
