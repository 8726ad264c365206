//! Network checks: UDP buffers, segmentation offload, backlog and busy polling.

use super::{BootSetting, Check, Host};

/// The same recommendation as in [`crate::checks`]: smaller buffers drop datagrams when a core is
/// busy for a few milliseconds.
const RECOMMENDED_SOCKET_BUFFER: u64 = 4 << 20;

/// The first kernel versions with UDP segmentation offload (GSO) and receive offload (GRO).
const GSO_SINCE: (u32, u32) = (4, 18);
const GRO_SINCE: (u32, u32) = (5, 0);

/// Recommended `netdev_max_backlog`, the queue of datagrams between the network card and the
/// socket.
const RECOMMENDED_BACKLOG: u64 = 4096;

pub(super) fn check(host: &Host, checks: &mut Vec<Check>) {
    checks.push(buffer(host, "udp-receive-buffer", "rmem_max"));
    checks.push(buffer(host, "udp-send-buffer", "wmem_max"));
    checks.push(offload(host));
    checks.push(backlog(host));
    checks.push(busy_poll(host));
}

fn buffer(host: &Host, name: &'static str, key: &str) -> Check {
    let purpose =
        "datagrams are buffered while a shard is busy; overflow is dropped and retransmitted";
    let Some(bytes) = host.number(&format!("/proc/sys/net/core/{key}")) else {
        return Check::unknown(name, "not reported by the kernel", purpose);
    };
    let check = Check::passing(name, format!("net.core.{key} is {bytes}"), purpose).at_boot(
        BootSetting::sysctl(
            &format!("net.core.{key}"),
            bytes.max(RECOMMENDED_SOCKET_BUFFER),
        ),
    );
    check.fail_unless(
        bytes >= RECOMMENDED_SOCKET_BUFFER,
        format!("sysctl -w net.core.{key}={RECOMMENDED_SOCKET_BUFFER}"),
    )
}

fn offload(host: &Host) -> Check {
    let (name, purpose) = (
        "udp-offload",
        "one system call sends and receives up to 64 datagrams; without it each costs its own",
    );
    let release = host.text("/proc/sys/kernel/osrelease").unwrap_or_default();
    let mut numbers = release
        .split(['.', '-'])
        .map_while(|part| part.parse::<u32>().ok());
    let (Some(major), Some(minor)) = (numbers.next(), numbers.next()) else {
        return Check::unknown(name, "the kernel release is unknown", purpose);
    };
    let version = (major, minor);
    let (gso, gro) = (version >= GSO_SINCE, version >= GRO_SINCE);
    let yes_no = |is_supported| if is_supported { "yes" } else { "no" };
    let found = format!("kernel {release}: GSO {}, GRO {}", yes_no(gso), yes_no(gro));
    Check::passing(name, found, purpose).fail_unless(gso && gro, "run Linux 5.0 or later")
}

fn backlog(host: &Host) -> Check {
    let (name, purpose) = (
        "network-backlog",
        "received datagrams queue here for another core; overflow is dropped",
    );
    let Some(length) = host.number("/proc/sys/net/core/netdev_max_backlog") else {
        return Check::unknown(name, "not reported by the kernel", purpose);
    };
    let check = Check::passing(
        name,
        format!("net.core.netdev_max_backlog is {length}"),
        purpose,
    )
    .at_boot(BootSetting::sysctl(
        "net.core.netdev_max_backlog",
        length.max(RECOMMENDED_BACKLOG),
    ));
    match length {
        RECOMMENDED_BACKLOG.. => check,
        _ => check.needs_review(format!(
            "sysctl -w net.core.netdev_max_backlog={RECOMMENDED_BACKLOG}"
        )),
    }
}

fn busy_poll(host: &Host) -> Check {
    let (name, purpose) = (
        "busy-poll",
        "socket reads and the portable runtime poll the network card instead of waiting for an interrupt; waits on io_uring do not",
    );
    let read = |key: &str| host.number(&format!("/proc/sys/net/core/{key}"));
    let (Some(poll), Some(read)) = (read("busy_poll"), read("busy_read")) else {
        return Check::unknown(name, "not supported by the kernel", purpose);
    };
    let found = format!("net.core.busy_poll {poll}, net.core.busy_read {read}");
    let enabled = |name, micros| BootSetting::sysctl(name, if micros > 0 { micros } else { 50 });
    let check = Check::passing(name, found, purpose)
        .at_boot(enabled("net.core.busy_poll", poll))
        .at_boot(enabled("net.core.busy_read", read));
    match (poll, read) {
        (1.., 1..) => check,
        _ => check.needs_review(
            "sysctl -w net.core.busy_poll=50 -w net.core.busy_read=50 (not for loopback)",
        ),
    }
}
