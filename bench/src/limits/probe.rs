//! The available probes and their names.

use std::time::Duration;

/// A measurement of one machine limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    /// Durable writes, one at a time.
    Append(AppendSize, BlockState),
    /// Durable 4 KiB writes to zeroed blocks, with a pause of [`PAUSE`] between them. Models one
    /// batch at a time, where the device goes idle between writes.
    RestedAppend,
    /// Sequential writes of 1 MiB, several in flight, not made durable.
    Write,
    /// Sequential reads of 1 MiB, several in flight.
    Read,
    /// Throughput of one QUIC stream from client to shard.
    StreamUp,
    /// Throughput of one QUIC stream from shard to client.
    StreamDown,
    /// A 1 KiB round trip between client and shard, on a long-lived stream.
    RoundTrip,
    /// The same round trip, with a pause of [`PAUSE`] after each.
    RestedRoundTrip,
    /// Throughput of one TCP connection between two threads.
    TcpStream,
    /// A 1 KiB round trip on that connection.
    TcpRoundTrip,
    /// CRC-32C of uncached memory.
    Crc,
    /// Copying of uncached memory.
    Copy,
    /// A round trip to another shard while both spin.
    MeshAwake,
    /// A round trip to another shard while both sleep when idle.
    MeshAsleep,
}

/// The size of a durable append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AppendSize {
    /// 4 KiB, the smallest write of a log.
    Kib4,
    /// 16 KiB.
    Kib16,
    /// 64 KiB.
    Kib64,
    /// 256 KiB.
    Kib256,
    /// 1 MiB.
    Mib1,
}

/// The state of the blocks before an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockState {
    /// Filled with zeros, as in a recycled or prepared segment.
    Zeroed,
    /// Reserved (`fallocate`) and never written.
    Reserved,
}

impl AppendSize {
    /// All sizes, in ascending order.
    pub const ALL: [Self; 5] = [
        Self::Kib4,
        Self::Kib16,
        Self::Kib64,
        Self::Kib256,
        Self::Mib1,
    ];

    /// Returns the size in bytes.
    #[must_use]
    pub fn bytes(self) -> usize {
        match self {
            Self::Kib4 => 4 << 10,
            Self::Kib16 => 16 << 10,
            Self::Kib64 => 64 << 10,
            Self::Kib256 => 256 << 10,
            Self::Mib1 => 1 << 20,
        }
    }

    /// Returns the smallest size that holds `bytes`, if any.
    #[must_use]
    pub fn smallest_for(bytes: u64) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|size| size.bytes() as u64 >= bytes)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Kib4 => "4KiB",
            Self::Kib16 => "16KiB",
            Self::Kib64 => "64KiB",
            Self::Kib256 => "256KiB",
            Self::Mib1 => "1MiB",
        }
    }
}

impl Probe {
    /// Returns all probes, in the order in which they are run and shown.
    #[must_use]
    pub fn all() -> Vec<Self> {
        let appends = |block_state| AppendSize::ALL.map(|size| Self::Append(size, block_state));
        let others = [
            Self::RestedAppend,
            Self::Write,
            Self::Read,
            Self::StreamUp,
            Self::StreamDown,
            Self::RoundTrip,
            Self::RestedRoundTrip,
            Self::TcpStream,
            Self::TcpRoundTrip,
            Self::Crc,
            Self::Copy,
            Self::MeshAwake,
            Self::MeshAsleep,
        ];
        let appends = appends(BlockState::Zeroed)
            .into_iter()
            .chain(appends(BlockState::Reserved));
        appends.chain(others).collect()
    }

    /// Returns whether the probe measures the storage device.
    #[must_use]
    pub fn measures_device(self) -> bool {
        matches!(
            self,
            Self::Append(..) | Self::RestedAppend | Self::Write | Self::Read
        )
    }

    /// Returns the name used in reports.
    #[must_use]
    pub fn name(self) -> String {
        let name = match self {
            Self::Append(size, BlockState::Zeroed) => {
                return format!("disk.append.{}", size.name());
            }
            Self::Append(size, BlockState::Reserved) => {
                return format!("disk.append.{}{RESERVED_SUFFIX}", size.name());
            }
            Self::RestedAppend => "disk.append.4KiB.rested",
            Self::Write => "disk.write.1MiB",
            Self::Read => "disk.read.1MiB",
            Self::StreamUp => "quic.stream.up",
            Self::StreamDown => "quic.stream.down",
            Self::RoundTrip => "quic.round_trip.1KiB",
            Self::RestedRoundTrip => "quic.round_trip.1KiB.rested",
            Self::TcpStream => "tcp.stream",
            Self::TcpRoundTrip => "tcp.round_trip.1KiB",
            Self::Crc => "crc32c",
            Self::Copy => "copy",
            Self::MeshAwake => "mesh.round_trip",
            Self::MeshAsleep => "mesh.round_trip.asleep",
        };
        name.to_owned()
    }
}

/// The pause between operations in the rested probes. It approximates how long each side is idle
/// when small durable batches are sent one at a time. An idle device or core takes longer to
/// resume.
pub(super) const PAUSE: Duration = Duration::from_micros(200);

/// Name suffix of probes that append to reserved blocks.
pub(super) const RESERVED_SUFFIX: &str = ".reserved";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_names_are_unique() {
        let mut names: Vec<String> = Probe::all().into_iter().map(Probe::name).collect();
        let total = names.len();
        names.sort();
        names.dedup();
        assert_eq!(names.len(), total);
    }

    #[test]
    fn the_smallest_sufficient_size_class_is_chosen() {
        assert_eq!(AppendSize::smallest_for(1), Some(AppendSize::Kib4));
        assert_eq!(AppendSize::smallest_for(4096), Some(AppendSize::Kib4));
        assert_eq!(AppendSize::smallest_for(4097), Some(AppendSize::Kib16));
        assert_eq!(AppendSize::smallest_for(1 << 20), Some(AppendSize::Mib1));
        assert_eq!(AppendSize::smallest_for((1 << 20) + 1), None);
    }
}
