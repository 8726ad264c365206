//! Epochs and identifiers shared by the brokers of a cluster.

use std::fmt;
use std::str::FromStr;

use crate::ids::number;

number!(
    /// The broker epoch (KIP-903): the position of the broker's registration in the metadata log. A
    /// later registration has a greater epoch, even across brokers.
    BrokerEpoch(u64)
);
number!(
    /// Version of a partition's state, incremented on every change (KIP-841).
    PartitionEpoch(u32)
);

impl PartitionEpoch {
    /// Returns the next epoch.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

macro_rules! identity {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        #[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
        #[rkyv(derive(Clone, Copy, PartialEq, Eq))]
        pub struct $name(pub [u8; 16]);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self)
            }
        }

        impl FromStr for $name {
            type Err = IdentityError;
            fn from_str(text: &str) -> Result<Self, Self::Err> {
                let bytes = crate::text::unhex(text).ok_or(IdentityError)?;
                bytes.try_into().map(Self).map_err(|_| IdentityError)
            }
        }
    };
}

identity!(
    /// The cluster id, generated when the cluster is created. A broker rejects peers with a
    /// different id.
    ClusterId
);
identity!(
    /// Identifies one run of a broker process and is generated at startup. It distinguishes a
    /// retried registration from a second process with the same broker id.
    IncarnationId
);
identity!(
    /// Identifies one of a broker's several data directories, wherever it is mounted.
    DirectoryId
);

/// The text was not 32 hexadecimal digits.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("an ID must be 32 hexadecimal digits")]
pub struct IdentityError;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_round_trips() {
        let id = ClusterId([0xa5; 16]);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!("a5".parse::<ClusterId>(), Err(IdentityError));
        assert_eq!("+".repeat(32).parse::<ClusterId>(), Err(IdentityError));
    }
}
