//! Startup checks of the broker's requirements on the host.
//!
//! [`HostInfo::gather`] inspects the system, which takes a few milliseconds, and the pure function
//! [`evaluate`] evaluates the result. Each [`Finding`] states a problem and the command that fixes
//! it. An error prevents startup, and a warning does not. A nearly full disk is only a warning,
//! because consumers and deletions must keep working.

mod directory;
mod host_info;
mod io;
pub mod kernel;

use std::fmt;
use std::net::SocketAddr;

use millrace_model::sort;

use crate::config::{ByteSize, Config, MemoryLimit, MemorySize, Shortfall};

pub use host_info::{DirectIo, HostInfo, PortInUse, RLimit, raise_limits};
pub use io::runtime;

/// A seccomp profile for Docker, Podman and Kubernetes. It denies what their default profiles deny
/// to an unprivileged process, except for the three io_uring system calls.
pub const SECCOMP_PROFILE: &str = include_str!("seccomp.json");

/// Minimum number of segment files that a shard must be able to keep open.
const MIN_SEGMENT_FILES: u64 = 64;

/// File descriptors per shard other than segment files: rings, sockets, eventfds, controller logs
/// and HTTP connections.
const FILES_PER_SHARD: u64 = 64;

/// The share of a shard's file descriptors reserved for Kafka connections when descriptors are
/// scarce, as a divisor.
const CONNECTIONS_DIVISOR: u64 = 4;

/// Recommended socket buffer size (4 MiB). At 1 GB/s, smaller buffers drop datagrams when a core is
/// busy for a few milliseconds.
const RECOMMENDED_SOCKET_BUFFER: u64 = 4 << 20;

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The broker can run, but not optimally.
    Warning,
    /// The broker cannot run.
    Error,
}

/// A problem with the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The severity.
    pub severity: Severity,
    /// A description of the problem.
    pub problem: String,
    /// The command or the setting that fixes it.
    pub fix: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let severity = match self.severity {
            Severity::Warning => "warning",
            Severity::Error => "error",
        };
        write!(f, "{severity}: {}\n  fix: {}", self.problem, self.fix)
    }
}

/// Evaluates the facts against the configuration and returns the findings, errors first.
#[must_use]
pub fn evaluate(host: &HostInfo, config: &Config) -> Vec<Finding> {
    let mut findings = Vec::new();
    io::evaluate(host, config, &mut findings);
    cores(host, config, &mut findings);
    open_files(host, config, &mut findings);
    directory::evaluate(host, config, &mut findings);
    free_memory(host, config, &mut findings);
    ports(host, &mut findings);
    socket_buffers(host, &mut findings);
    sort::by_key(&mut findings, |finding| std::cmp::Reverse(finding.severity));
    findings
}

/// Converts a memory shortfall to a finding. It is an error under a cgroup limit, which is
/// enforced, and otherwise a warning, because a host may be overcommitted on purpose.
pub fn evaluate_memory(shortfall: &Shortfall) -> Finding {
    let mut fix = format!("{} MiB of memory", shortfall.needed.div_ceil(1 << 20));
    if !shortfall.explicit.is_empty() {
        fix += &format!(", or lower or unset {}", shortfall.explicit.join(", "));
    }
    match shortfall.limit {
        MemoryLimit::Cgroup(_) => error(shortfall.to_string(), fix),
        MemoryLimit::Host(_) => warning(shortfall.to_string(), fix),
    }
}

fn error(problem: impl Into<String>, fix: impl Into<String>) -> Finding {
    Finding {
        severity: Severity::Error,
        problem: problem.into(),
        fix: fix.into(),
    }
}

fn warning(problem: impl Into<String>, fix: impl Into<String>) -> Finding {
    Finding {
        severity: Severity::Warning,
        problem: problem.into(),
        fix: fix.into(),
    }
}

fn cores(host: &HostInfo, config: &Config, findings: &mut Vec<Finding>) {
    let shards = usize::from(config.cores.shards(host.cores).get());
    if shards > host.cores {
        let shard_bytes = [
            config.shard_memory_bytes,
            config.shard_cache_bytes.min_bytes(),
            config.shard_tail_bytes.min_bytes(),
        ];
        let shard_bytes: u64 = shard_bytes.iter().map(|bytes| bytes.0).sum();
        findings.push(warning(
            format!(
                "{shards} shards share {} cores and will wait for each other: more of them make the broker slower, \
                 and each takes up to {} MiB of memory and six threads",
                host.cores,
                shard_bytes >> 20
            ),
            "--cores all, which is one shard for each core",
        ));
    }
}

fn free_memory(host: &HostInfo, config: &Config, findings: &mut Vec<Finding>) {
    if !host.reports_free_memory && config.reader_memory_bytes != MemorySize::Bytes(ByteSize(0)) {
        findings.push(warning(
            "the free memory is unknown, because /proc/meminfo cannot be read: the read caches cannot grow, and the budgets are not fitted to the machine",
            "remove ProcSubset=pid from the systemd unit, or set reader.memory.bytes = 0",
        ));
    }
}

/// Returns the file descriptors of a shard other than segment files and Kafka connections. Each
/// shard has a socket for every listener.
fn fixed_files(config: &Config) -> u64 {
    FILES_PER_SHARD + config.named_listeners.len() as u64
}

/// Returns the number of file descriptors that `shards` shards need to keep the configured number
/// of segments open.
pub(crate) fn required_open_files(config: &Config, shards: u64) -> u64 {
    (fixed_files(config) + u64::from(config.shard_open_files.get())) * shards
}

fn open_files(host: &HostInfo, config: &Config, findings: &mut Vec<Finding>) {
    let limit = host.open_files.soft;
    let shards = u64::from(config.cores.shards(host.cores).get());
    let min = (fixed_files(config) + MIN_SEGMENT_FILES) * shards;
    let desired = required_open_files(config, shards);
    let fix = format!("ulimit -n {desired} (in a systemd unit: LimitNOFILE={desired})");
    if limit < min {
        let problem =
            format!("only {limit} files can be open, {min} are needed for {shards} shards");
        findings.push(error(problem, fix));
    } else if limit < desired {
        let problem = format!(
            "only {limit} files can be open, but {shards} shards with shard.open.files = {} want {desired}; \
             each shard keeps at most {} open",
            config.shard_open_files,
            segment_files(config, shards, limit),
        );
        findings.push(warning(problem, fix + ", or a lower shard.open.files"));
    }
}

/// Returns the process's soft limit on open files.
pub fn open_files_limit() -> u64 {
    host_info::resource_limit(libc::RLIMIT_NOFILE).soft
}

/// Returns the number of segment files that each shard may keep open: the configured number, capped
/// by the process's open file limit.
#[must_use]
pub fn open_segment_files(config: &Config, shards: u64) -> u32 {
    segment_files(
        config,
        shards,
        host_info::resource_limit(libc::RLIMIT_NOFILE).soft,
    )
}

/// Returns the number of Kafka connections that each shard may accept: `desired`, capped by the
/// process's open file limit so that clients cannot use up the descriptors that logs need.
#[must_use]
pub fn kafka_connections(config: &Config, shards: u64, desired: usize) -> usize {
    let limit = host_info::resource_limit(libc::RLIMIT_NOFILE).soft;
    connections(config, shards, limit, desired)
}

fn connections(config: &Config, shards: u64, limit: u64, desired: usize) -> usize {
    let segments = u64::from(segment_files(config, shards, limit));
    let available = (limit / shards).saturating_sub(fixed_files(config) + segments);
    desired.min(usize::try_from(available).unwrap_or(usize::MAX))
}

fn segment_files(config: &Config, shards: u64, limit: u64) -> u32 {
    let available = (limit / shards).saturating_sub(fixed_files(config));
    // Scarce descriptors are shared with Kafka connections.
    let connection_files = match config.kafka.0 {
        Some(_) => available / CONNECTIONS_DIVISOR,
        None => 0,
    };
    // Allow at least one file even with a tiny limit, which `evaluate` has already rejected.
    let share = (available - connection_files).max(1);
    u32::try_from(share).map_or(config.shard_open_files.get(), |share| {
        share.min(config.shard_open_files.get())
    })
}

fn fix_listener(reason: &str, address: SocketAddr, ss_flags: &str, listener: &str) -> String {
    let is_errno = |errno: i32| reason.contains(&format!("(os error {errno})"));
    if is_errno(libc::EADDRNOTAVAIL) {
        format!("choose an address of this machine (ip -brief address) for --{listener}")
    } else if is_errno(libc::EACCES) {
        format!(
            "a port from 1024 up for --{listener}, or: sudo setcap cap_net_bind_service=+ep $(command -v millrace)"
        )
    } else {
        let port = address.port();
        format!(
            "find the process that uses the port: ss {ss_flags} 'sport = :{port}'; or another --{listener} (port 0 picks a free one)"
        )
    }
}

fn ports(host: &HostInfo, findings: &mut Vec<Finding>) {
    for PortInUse {
        listener,
        address,
        reason,
    } in &host.ports
    {
        let protocol = if *listener == "quic" { "udp" } else { "tcp" };
        let ss_flags = if *listener == "quic" {
            "-lunp"
        } else {
            "-ltnp"
        };
        findings.push(error(
            format!("cannot listen on {address}/{protocol} for {listener}: {reason}"),
            fix_listener(reason, *address, ss_flags, listener),
        ));
    }
}

fn socket_buffers(host: &HostInfo, findings: &mut Vec<Finding>) {
    let small = |limit: Option<u64>| limit.filter(|limit| *limit < RECOMMENDED_SOCKET_BUFFER);
    for (name, limit) in [
        ("net.core.rmem_max", host.rmem_max),
        ("net.core.wmem_max", host.wmem_max),
    ] {
        if let Some(limit) = small(limit) {
            findings.push(warning(
                format!("UDP socket buffers are limited to {limit} bytes ({name}); bursts will be lost and sent again"),
                format!("sudo sysctl -w {name}={RECOMMENDED_SOCKET_BUFFER}"),
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use crate::config::Layers;

    fn healthy() -> HostInfo {
        let unlimited = RLimit {
            soft: u64::MAX,
            hard: u64::MAX,
        };
        HostInfo {
            kernel: "6.12.0".to_owned(),
            cores: 4,
            io_uring: None,
            architecture: "x86_64",
            io_uring_disabled: Some(0),
            locked_memory: unlimited,
            has_ipc_lock: false,
            open_files: unlimited,
            user: (65_532, 65_532),
            state_directory: None,
            unwritable: None,
            inaccessible_file: None,
            lock_holder: None,
            has_kafka_data: false,
            direct_io: DirectIo::Works,
            free_bytes: Some(1 << 40),
            reports_free_memory: true,
            ports: Vec::new(),
            rmem_max: Some(16 << 20),
            wmem_max: None,
        }
    }

    pub(super) fn findings_for(change: impl FnOnce(&mut HostInfo)) -> Vec<(Severity, String)> {
        findings_with(Layers::default(), change)
    }

    pub(super) fn findings_with(
        layers: Layers,
        change: impl FnOnce(&mut HostInfo),
    ) -> Vec<(Severity, String)> {
        let mut host = healthy();
        change(&mut host);
        let findings = evaluate(&host, &layers.build().unwrap().config);
        findings
            .iter()
            .map(|finding| (finding.severity, finding.to_string()))
            .collect()
    }

    #[track_caller]
    pub(super) fn assert_one(findings: &[(Severity, String)], severity: Severity, parts: &[&str]) {
        let [(actual, text)] = findings else {
            panic!("expected one finding: {findings:?}")
        };
        assert_eq!(*actual, severity, "{text}");
        for part in parts {
            assert!(text.contains(part), "`{part}` in {text}");
        }
    }

    #[test]
    fn a_healthy_host_has_no_findings() {
        assert_eq!(findings_for(|_| {}), []);
    }

    #[test]
    fn the_seccomp_profile_allows_io_uring_and_blocks_unsafe_calls() {
        let profile: serde_json::Value = serde_json::from_str(SECCOMP_PROFILE).unwrap();
        assert_eq!(profile["defaultAction"], "SCMP_ACT_ALLOW");
        let rules = profile["syscalls"].as_array().unwrap();
        let rejected = |name: &str| {
            let names = |rule: &serde_json::Value| rule["names"].as_array().unwrap().clone();
            rules.iter().any(|rule| {
                rule["action"] == "SCMP_ACT_ERRNO"
                    && names(rule).iter().any(|syscall| syscall == name)
            })
        };
        for name in ["io_uring_setup", "io_uring_enter", "io_uring_register"] {
            assert!(!rejected(name), "{name}");
        }
        for name in [
            "mount",
            "ptrace",
            "bpf",
            "kexec_load",
            "clone3",
            "keyctl",
            "unshare",
        ] {
            assert!(rejected(name), "{name}");
        }
    }

    #[test]
    fn low_limits_name_the_command() {
        let low_limit = findings_for(|host| host.open_files.soft = 100);
        assert_one(
            &low_limit,
            Severity::Error,
            &["100 files", "ulimit -n 8448"],
        );
        let config = Layers::default().build().unwrap().config;
        for limit in [10, 100, 500, 1_024, 4_096, 1 << 20] {
            let files = u64::from(segment_files(&config, 2, limit));
            let connections = connections(&config, 2, limit, 5_000) as u64;
            let total = FILES_PER_SHARD + files + connections;
            assert!(total <= (limit / 2).max(FILES_PER_SHARD + 1), "{limit}");
            assert!(connections <= 5_000);
        }
        let medium_limit = findings_for(|host| host.open_files.soft = 1024);
        assert_one(&medium_limit, Severity::Warning, &["shard.open.files"]);
    }

    #[test]
    fn a_port_in_use_names_the_listener_and_how_to_find_its_owner() {
        let findings = findings_for(|host| {
            let address = "127.0.0.1:9645".parse().unwrap();
            let reason = "Address already in use".to_owned();
            host.ports.push(PortInUse {
                listener: "http",
                address,
                reason,
            });
        });
        let parts = ["127.0.0.1:9645/tcp", "already in use", "ss -ltnp", "--http"];
        assert_one(&findings, Severity::Error, &parts);
    }

    #[test]
    fn small_socket_buffers_and_too_many_shards_are_warnings() {
        let small = findings_for(|host| host.rmem_max = Some(212_992));
        assert_one(
            &small,
            Severity::Warning,
            &["sysctl -w net.core.rmem_max=4194304"],
        );
        let many_cores = Layers::default().flag("cores", "8").unwrap();
        assert_one(
            &findings_with(many_cores, |_| {}),
            Severity::Warning,
            &["8 shards share 4 cores"],
        );
    }

    #[test]
    fn unknown_free_memory_is_a_warning_unless_reader_memory_is_zero() {
        let hide = |host: &mut HostInfo| host.reports_free_memory = false;
        assert_one(
            &findings_for(hide),
            Severity::Warning,
            &["/proc/meminfo", "ProcSubset"],
        );
        let no_reader_memory = Layers::default().flag("reader.memory.bytes", "0").unwrap();
        assert_eq!(findings_with(no_reader_memory, hide), []);
    }

    #[test]
    fn the_port_of_every_named_listener_is_checked() {
        let occupied = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (occupied, dir) = (occupied.local_addr().unwrap(), tempfile::tempdir().unwrap());
        let config = Layers::default()
            .flag(
                "listeners",
                &format!("PLAINTEXT://127.0.0.1:0,SSL://{occupied}"),
            )
            .and_then(|layers| layers.flag("quic", "127.0.0.1:0"))
            .and_then(|layers| layers.flag("http", "none"))
            .and_then(|layers| layers.flag("data.dir", dir.path().to_str().unwrap()))
            .unwrap();
        let ports = HostInfo::gather(&config.build().unwrap().config).ports;
        let ports: Vec<_> = ports.iter().map(|it| (it.listener, it.address)).collect();
        assert_eq!(ports, [("listeners", occupied)]);
    }

    #[test]
    fn errors_come_before_warnings() {
        let findings = findings_for(|host| {
            host.rmem_max = Some(1);
            host.free_bytes = Some(1);
            host.lock_holder = Some("in use".to_owned());
        });
        let severities: Vec<_> = findings.iter().map(|(severity, _)| *severity).collect();
        assert_eq!(
            severities,
            [Severity::Error, Severity::Warning, Severity::Warning]
        );
    }

    #[test]
    fn a_port_in_use_is_detected() {
        let occupied = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let dir = tempfile::tempdir().unwrap();
        let config = Layers::default()
            .flag("quic", &occupied.local_addr().unwrap().to_string())
            .and_then(|layers| layers.flag("kafka", "none"))
            .and_then(|layers| layers.flag("http", "127.0.0.1:0"))
            .and_then(|layers| layers.flag("data.dir", dir.path().to_str().unwrap()))
            .unwrap();
        let host = HostInfo::gather(&config.build().unwrap().config);
        assert_eq!(host.ports.len(), 1, "{host:?}");
        assert_eq!((host.unwritable, host.inaccessible_file), (None, None));
        assert_eq!(
            std::fs::read_dir(dir.path()).unwrap().count(),
            0,
            "nothing is left behind"
        );
    }
}
