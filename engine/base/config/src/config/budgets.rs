//! Fits the configuration to the CPU quota and the memory limit of the process.
//!
//! Every budget is a multiple of one *unit*, up to its default. The unit is the largest with which all budgets, full at the same
//! time, fit into the limit. A setting that was set explicitly is never changed: it is counted, and the others make room for it.
//! `docs/limits.md` has the table of budgets.

use std::fmt;
use std::num::{NonZeroU8, NonZeroU32};

use millrace_model::ShardCount;

use super::effective::Effective;
use super::keys::Config;
use super::value::{ByteSize, Cores, MemorySize};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// Memory of an idle process without shards, including the resident part of the program.
const PROCESS_BYTES: u64 = 16 * MIB;

/// The part of the limit that no budget may use, as a divisor. It holds metadata, open partitions, groups and fragmentation.
const RESERVE_DIVISOR: u64 = 8;

/// Memory of a shard outside its budgets: free huge pages, rings, threads and the buffers of its UDP socket.
const SHARD_OVERHEAD_BYTES: u64 = 12 * MIB;

/// Additional memory for a shard's connections to other brokers, which have fixed flow control
/// windows.
const PEER_MEMORY_BYTES: u64 = 12 * MIB;

/// The smallest unit: a quarter of it must hold a batch of the default maximum size.
const MIN_UNIT: u64 = 4 * MIB;

/// `cores = all` starts fewer shards rather than shards with a smaller unit.
const PREFERRED_UNIT: u64 = 8 * MIB;

/// Maximum memory held by a shard's journal.
const MAX_JOURNAL_BYTES: u64 = 24 * MIB;

/// Memory per connection: its state and the smallest socket buffer.
const CONNECTION_BYTES: u64 = 40 * KIB;

/// The settings that are lowered unless they are set explicitly.
const FITTED_KEYS: [&str; 6] = [
    "shard.memory.bytes",
    "shard.tail.bytes",
    "shard.cache.bytes",
    "log.cleaner.dedupe.buffer.size",
    "socket.request.max.bytes",
    "max.connections",
];

/// The resources available to the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resources {
    /// Cores in its affinity mask.
    pub cores: usize,
    /// Its CPU quota in thousandths of a core.
    pub millicores: Option<u64>,
    /// The lowest limit on its memory, if the kernel reports any.
    pub memory: Option<MemoryLimit>,
}

/// A limit on memory, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryLimit {
    /// The host's memory. It may be overcommitted, and the kernel bounds socket buffers itself.
    Host(u64),
    /// The limit of a control group, which is also charged for socket buffers.
    Cgroup(u64),
}

/// The budgets of a shard that have no setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Budgets {
    /// Bytes of Kafka responses and native consumers' frames that are being read or not yet written. `None`: unlimited.
    pub responses: Option<ByteSize>,
    /// Bytes for TCP buffers above the minimum, and as many for native streams that wait for memory. `None`: unlimited.
    pub buffers: Option<ByteSize>,
}

/// The budgets do not fit into the memory limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortfall {
    pub limit: MemoryLimit,
    /// The lowest limit into which they would fit.
    pub needed: u64,
    shards: ShardCount,
    /// The explicit settings that contribute to the shortfall.
    pub(crate) explicit: Vec<&'static str>,
}

impl Effective {
    /// Derives the number of shards, their pinning and the memory budgets from `resources`, unless
    /// they are set explicitly.
    ///
    /// # Errors
    /// Even the smallest budgets do not fit. The configuration is left with the smallest budgets.
    pub fn fit(&mut self, resources: &Resources) -> Result<(), Shortfall> {
        let quota = resources.millicores.map_or(usize::MAX, |millicores| {
            usize::try_from(millicores / 1000).unwrap_or(usize::MAX)
        });
        let desired = self.config.cores.shards(resources.cores.min(quota));
        let (shards, outcome) = match resources.memory {
            None => (desired, Ok(())),
            Some(limit) => {
                let plan = Plan::new(self, limit, desired);
                let (shards, outcome) = (plan.shards, plan.check());
                self.config = plan.config(plan.unit());
                (shards, outcome)
            }
        };
        let is_reduced = shards != self.config.cores.shards(resources.cores);
        if is_reduced {
            self.config.cores = Cores::Count(shards);
        }
        // Such containers share cores, and with pinning they would all use the same first cores.
        if (is_reduced || quota < resources.cores) && self.is_default("shard.pinned") {
            self.config.shard_pinned = false;
        }
        outcome
    }

    fn is_fitted(&self, key: &str) -> bool {
        match key {
            "shard.tail.bytes" => self.config.shard_tail_bytes.is_auto(),
            "shard.cache.bytes" => self.config.shard_cache_bytes.is_auto(),
            key => self.is_default(key),
        }
    }
}

/// A number of shards within a memory limit.
struct Plan<'a> {
    effective: &'a Effective,
    limit: MemoryLimit,
    shards: ShardCount,
}

impl<'a> Plan<'a> {
    /// Creates a plan with `desired` shards, or with fewer if `cores` is not set and memory is
    /// short.
    fn new(effective: &'a Effective, limit: MemoryLimit, desired: ShardCount) -> Self {
        let mut plan = Self {
            effective,
            limit,
            shards: desired,
        };
        while effective.config.cores == Cores::All
            && !plan.fits(plan.min_unit().max(PREFERRED_UNIT))
            && let Some(fewer) = NonZeroU8::new(plan.shards.get() - 1)
        {
            plan.shards = fewer;
        }
        plan
    }

    fn check(&self) -> Result<(), Shortfall> {
        if self.fits(self.min_unit()) {
            return Ok(());
        }
        let (effective, peak) = (self.effective, self.peak(self.min_unit()));
        let set = FITTED_KEYS
            .into_iter()
            .filter(|key| !effective.is_fitted(key));
        let mut explicit: Vec<_> = set.collect();
        explicit.extend((self.shards.get() > 1).then_some("cores"));
        explicit.extend((self.min_unit() > MIN_UNIT).then_some("message.max.bytes"));
        Err(Shortfall {
            limit: self.limit,
            needed: peak.saturating_add(peak.div_ceil(RESERVE_DIVISOR - 1)),
            shards: self.shards,
            explicit,
        })
    }

    /// Returns the largest unit that fits, or the smallest unit if none does.
    fn unit(&self) -> u64 {
        let (mut fitting, mut too_large) = (self.min_unit(), self.limit.bytes());
        while too_large.saturating_sub(fitting) > 1 {
            let middle = fitting.midpoint(too_large);
            match self.fits(middle) {
                true => fitting = middle,
                false => too_large = middle,
            }
        }
        (fitting / MIB * MIB).max(self.min_unit())
    }

    /// Returns the smallest usable unit. A request must hold the largest batch and its headers.
    fn min_unit(&self) -> u64 {
        let batch = self.effective.config.message_max_bytes.0;
        MIN_UNIT.max(batch.saturating_add(MIB))
    }

    fn fits(&self, unit: u64) -> bool {
        let limit = self.limit.bytes();
        self.peak(unit) <= limit - limit / RESERVE_DIVISOR
    }

    /// Returns the configuration with the budgets for this unit.
    fn config(&self, unit: u64) -> Config {
        let mut config = self.effective.config.clone();
        let shards = u64::from(self.shards.get());
        let lower = |key: &str, size: &mut ByteSize, max: u64| {
            if self.effective.is_fitted(key) {
                size.0 = size.0.min(max);
            }
        };
        lower("shard.memory.bytes", &mut config.shard_memory_bytes, unit);
        let key = "socket.request.max.bytes";
        let request = unit.max(config.shard_memory_bytes.0);
        lower(key, &mut config.socket_request_max_bytes, request);
        let key = "log.cleaner.dedupe.buffer.size";
        let keys = shards.saturating_mul(unit / 4);
        lower(key, &mut config.log_cleaner_buffer, keys);
        for size in [&mut config.shard_tail_bytes, &mut config.shard_cache_bytes] {
            if size.is_auto() && unit / 4 < size.min_bytes().0 {
                *size = MemorySize::AutoWithMinimum(ByteSize(unit / 4));
            }
        }
        config.budgets.responses = Some(ByteSize(unit / 2));
        if let MemoryLimit::Cgroup(_) = self.limit {
            config.budgets.buffers = Some(ByteSize(unit / 2));
            let max = u32::try_from(unit / CONNECTION_BYTES * 2 * shards).ok();
            if let Some(max) = max.and_then(NonZeroU32::new)
                && self.effective.is_fitted("max.connections")
            {
                config.max_connections = config.max_connections.min(max);
            }
        }
        config
    }

    /// Returns the memory in use when every budget for this unit is full.
    fn peak(&self, unit: u64) -> u64 {
        let config = self.config(unit);
        let memory = config.shard_memory_bytes.0;
        let bytes = |size: Option<ByteSize>| size.map_or(0, |size| size.0);
        let is_member = config.cluster().is_some();
        let shard = [
            SHARD_OVERHEAD_BYTES,
            // A produced batch is in its request and in the append buffer.
            memory.saturating_mul(2),
            // One request at a time is read even if the budget is exhausted.
            config.socket_request_max_bytes.0,
            // Data that the shard receives as a follower.
            u64::from(is_member) * memory.saturating_add(PEER_MEMORY_BYTES),
            2 * MAX_JOURNAL_BYTES.min(memory / 4),
            // Producer state.
            memory / 4,
            config.shard_tail_bytes.min_bytes().0,
            config.shard_cache_bytes.min_bytes().0,
            bytes(config.budgets.responses),
            2 * bytes(config.budgets.buffers),
        ];
        let is_charged = config.budgets.buffers.is_some();
        let broker = [
            PROCESS_BYTES,
            sum(shard).saturating_mul(self.shards.get().into()),
            u64::from(config.log_cleaner) * config.log_cleaner_buffer.0,
            u64::from(is_charged) * u64::from(config.max_connections.get()) * CONNECTION_BYTES,
        ];
        sum(broker)
    }
}

fn sum(sizes: impl IntoIterator<Item = u64>) -> u64 {
    sizes.into_iter().fold(0, u64::saturating_add)
}

impl MemoryLimit {
    pub const fn bytes(self) -> u64 {
        match self {
            Self::Host(bytes) | Self::Cgroup(bytes) => bytes,
        }
    }
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limit_source = match self.limit {
            MemoryLimit::Host(_) => "the machine has",
            MemoryLimit::Cgroup(_) => "the memory limit of its control group is",
        };
        let (needed, limit) = (self.needed.div_ceil(MIB), self.limit.bytes() / MIB);
        let (shards, plural) = (self.shards, if self.shards.get() > 1 { "s" } else { "" });
        write!(
            f,
            "with {shards} shard{plural} the broker needs {needed} MiB of memory under load, but {limit_source} {limit} MiB"
        )
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use crate::config::{Layers, differences};

    fn effective(flags: &[(&str, &str)]) -> Effective {
        let flag = |layers: Layers, (key, text): &(&str, &str)| layers.flag(key, text).unwrap();
        flags.iter().fold(Layers::default(), flag).build().unwrap()
    }

    fn fitted(flags: &[(&str, &str)], resources: Resources) -> Result<Config, Shortfall> {
        let mut effective = effective(flags);
        effective.fit(&resources).map(|()| effective.config)
    }

    fn container(cores: usize, mib: u64) -> Resources {
        Resources {
            cores,
            millicores: None,
            memory: Some(MemoryLimit::Cgroup(mib * MIB)),
        }
    }

    #[test]
    fn ample_resources_change_no_setting() {
        let config = fitted(&[], container(64, 128 << 10)).unwrap();
        assert_eq!(differences(&config, &effective(&[]).config), [""; 0]);
    }

    #[test]
    fn a_cpu_quota_sets_the_shards_and_unpins_them() {
        let with_quota = |flags: &[(&str, &str)], millicores| {
            let resources = Resources {
                millicores: Some(millicores),
                ..container(64, 128 << 10)
            };
            let config = fitted(flags, resources).unwrap();
            (config.cores.shards(64).get(), config.shard_pinned)
        };
        assert_eq!(with_quota(&[], 250), (1, false));
        assert_eq!(with_quota(&[], 2500), (2, false));
        assert_eq!(with_quota(&[], 64_000), (64, true));
        assert_eq!(with_quota(&[("cores", "8")], 2000), (8, false));
        assert_eq!(with_quota(&[("shard.pinned", "true")], 2000), (2, true));
    }

    #[test]
    fn a_memory_limit_lowers_the_budgets_and_then_the_shards() {
        let config = fitted(&[], container(2, 256)).unwrap();
        assert_eq!(config.cores, Cores::All);
        assert_eq!(config.shard_memory_bytes.0, 11 * MIB);
        assert_eq!(config.shard_tail_bytes.min_bytes().0, 11 * MIB / 4);
        assert!(config.max_connections.get() > 1000);
        let config = fitted(&[], container(64, 1024)).unwrap();
        assert_eq!(config.cores.shards(64).get(), 11);
    }

    #[test]
    fn explicit_settings_are_kept_and_other_budgets_shrink() {
        let config = fitted(&[("shard.memory.bytes", "32MiB")], container(1, 256)).unwrap();
        assert_eq!(config.shard_memory_bytes.0, 32 * MIB);
        let baseline = fitted(&[], container(1, 256)).unwrap();
        assert!(config.max_connections < baseline.max_connections);
    }

    #[test]
    fn a_shortfall_names_the_settings_and_a_limit_that_is_enough() {
        let huge = u64::MAX.to_string();
        assert!(fitted(&[("shard.memory.bytes", &huge)], container(2, 256)).is_err());
        for flags in [
            &[][..],
            &[("cores", "8")],
            &[("shard.memory.bytes", "1GiB")],
            &[("shard.tail.bytes", "1GiB")],
            &[("message.max.bytes", "50MiB")],
            &[("max.connections", "100000")],
        ] {
            let shortfall = fitted(flags, container(2, 64)).unwrap_err();
            let keys: Vec<_> = flags.iter().map(|(key, _)| *key).collect();
            assert_eq!(shortfall.explicit, keys);
            let needed = shortfall.needed.div_ceil(MIB);
            assert!(fitted(flags, container(2, needed)).is_ok(), "{flags:?}");
            assert!(
                fitted(flags, container(2, needed - 2)).is_err(),
                "{flags:?}"
            );
        }
    }
}
