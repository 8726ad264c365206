//! The client addresses that a rule applies to.

use core::net::IpAddr;

/// The hosts of a rule: all, one address, or a range of them (KIP-1276).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Host {
    /// All addresses.
    Any,
    /// A CIDR range. A single address uses all bits.
    Range {
        /// The base address. Bits beyond the prefix are ignored.
        address: IpAddr,
        /// The prefix length.
        bits: u8,
    },
}

/// The text is not a valid host.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{0}` is not a valid host: use an IP address, a range such as 10.0.0.0/8, or `*` for all; host names are not resolved"
)]
pub struct HostError(String);

impl Host {
    /// Parses the host of a rule.
    ///
    /// # Errors
    /// The text is not an address, a range or `*`.
    pub fn parse(text: &str) -> Result<Self, HostError> {
        if text == "*" {
            return Ok(Self::Any);
        }
        Self::range(text).ok_or_else(|| HostError(text.to_owned()))
    }

    /// Returns whether the host includes this address.
    #[must_use]
    pub fn contains(&self, requested: IpAddr) -> bool {
        let Self::Range { address, bits } = self else {
            return true;
        };
        let bits = u32::from(*bits);
        match (address, requested.to_canonical()) {
            (IpAddr::V4(address), IpAddr::V4(requested)) => {
                let difference = address.to_bits() ^ requested.to_bits();
                difference.leading_zeros() >= bits
            }
            (IpAddr::V6(address), IpAddr::V6(requested)) => {
                let difference = address.to_bits() ^ requested.to_bits();
                difference.leading_zeros() >= bits
            }
            _ => false,
        }
    }

    fn range(text: &str) -> Option<Self> {
        let (address, bits) = match text.split_once('/') {
            Some((address, bits)) => (address, Some(bits)),
            None => (text, None),
        };
        let address: IpAddr = address.parse().ok()?;
        let max_bits = if address.is_ipv4() { 32 } else { 128 };
        let bits = match bits {
            None => max_bits,
            Some(bits) if bits.bytes().all(|digit| digit.is_ascii_digit()) => bits.parse().ok()?,
            Some(_) => return None,
        };
        // A dual-stack socket reports IPv4 addresses in mapped form, such as ::ffff:10.0.0.1.
        let canonical = address.to_canonical();
        let mapped = if canonical == address { 0 } else { 96 };
        (mapped..=max_bits).contains(&bits).then(|| Self::Range {
            address: canonical,
            bits: bits - mapped,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_addresses_are_normalized() {
        for (host, inside, outside) in [
            ("10.1.2.3", "10.1.2.3", "10.1.2.4"),
            ("10.1.2.3", "::ffff:10.1.2.3", "::10.1.2.3"),
            ("::ffff:10.1.2.3", "10.1.2.3", "10.1.2.4"),
            ("0:0:0:0:0:0:0:1", "::1", "::2"),
            ("::1", "0:0:0:0:0:0:0:1", "127.0.0.1"),
            ("10.0.0.0/8", "10.255.0.1", "11.0.0.0"),
            ("10.9.9.9/8", "10.0.0.1", "9.9.9.9"),
            ("192.168.1.128/25", "192.168.1.200", "192.168.1.127"),
            ("fd00::/8", "fd12::1", "fe80::1"),
            ("0.0.0.0/0", "1.2.3.4", "::1"),
            ("::ffff:10.0.0.0/104", "10.1.1.1", "11.1.1.1"),
        ] {
            let parsed = Host::parse(host).unwrap();
            assert!(
                parsed.contains(inside.parse().unwrap()),
                "{host} has {inside}"
            );
            assert!(
                !parsed.contains(outside.parse().unwrap()),
                "{host} must not match {outside}"
            );
        }
        assert!(Host::parse("*").unwrap().contains("::1".parse().unwrap()));
    }

    #[test]
    fn hosts_that_can_never_match_are_rejected() {
        for invalid in [
            "",
            "localhost",
            "10.0.0",
            "10.0.0.0/33",
            "::/129",
            "10.0.0.0/",
            "10.0.0.0/+8",
            "/8",
            "10.*",
        ] {
            assert!(Host::parse(invalid).is_err(), "{invalid}");
        }
    }
}
