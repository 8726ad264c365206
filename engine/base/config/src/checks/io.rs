//! Selects the shards' runtime: io_uring if the host allows it, otherwise the portable runtime.
//!
//! `auto` chooses io_uring only on x86-64, because glommio's wakers rely on its memory ordering.

use millrace_runtime::{Kind, UnavailableReason};

use super::{Finding, HostInfo, error, host_info, warning};
use crate::config::{Config, Io};

/// Instructions for allowing io_uring in a container without disabling its seccomp filter.
const SECCOMP_FIX: &str = "in a container: millrace check --seccomp >millrace-seccomp.json, then \
     docker run --security-opt seccomp=millrace-seccomp.json";

/// Locked memory required by the executors' rings.
const MIN_LOCKED_MEMORY: u64 = 512 << 10;

/// Locked memory of one shard, on kernels that count rings as well as their buffers.
const LOCKED_BY_SHARD: u64 = 324 << 10;

/// The only processor architecture on which the io_uring runtime is known to be sound.
const URING_ARCHITECTURE: &str = "x86_64";

/// The reason io_uring is unavailable, and the fix.
struct UringUnavailable {
    problem: String,
    fix: String,
}

/// Returns the runtime that a broker with this configuration would use on this host.
#[must_use]
pub fn runtime(config: &Config) -> Kind {
    let locked = host_info::resource_limit(libc::RLIMIT_MEMLOCK).soft;
    let probe = || match locked < MIN_LOCKED_MEMORY {
        true => Err(UnavailableReason::Rejected(libc::ENOMEM)),
        false => millrace_runtime::probe(),
    };
    match resolve(config.io, std::env::consts::ARCH) {
        Io::Uring => Kind::Uring,
        Io::Portable => Kind::Portable,
        Io::Auto => match probe() {
            Ok(()) => Kind::Uring,
            // The startup checks may not have run, or another broker may have taken the memory since.
            Err(UnavailableReason::Rejected(libc::ENOMEM)) => {
                tracing::warn!(
                    "too little memory can be locked for an io_uring, so the broker runs without it and uses more CPU; raise the limit on locked memory (ulimit -l), or set io = portable"
                );
                Kind::Portable
            }
            Err(_) => Kind::Portable,
        },
    }
}

fn resolve(io: Io, architecture: &str) -> Io {
    match io {
        Io::Auto if architecture != URING_ARCHITECTURE => Io::Portable,
        _ => io,
    }
}

pub(super) fn evaluate(host: &HostInfo, config: &Config, findings: &mut Vec<Finding>) {
    let architecture = host.architecture;
    if resolve(config.io, architecture) == Io::Portable {
        return;
    }
    if architecture != URING_ARCHITECTURE {
        findings.push(warning(
            format!("io = uring relies on the memory ordering of x86-64, and could crash the broker on {architecture}"),
            "set io = auto, which runs without io_uring on this processor",
        ));
    }
    let Some(UringUnavailable { problem, fix }) = blocker(host) else {
        return findings.extend(rings_of_all_shards(host, config));
    };
    match config.io {
        Io::Portable => {}
        Io::Uring => findings.push(error(
            problem,
            format!("{fix}; or io = auto, which runs without io_uring"),
        )),
        Io::Auto => findings.push(warning(
            format!("{problem}: the broker runs without it, using more CPU for the same load"),
            format!("{fix}; set io = portable to silence this warning"),
        )),
    }
}

/// This is only a warning, because older kernels need less and a capability lifts the limit.
fn rings_of_all_shards(host: &HostInfo, config: &Config) -> Option<Finding> {
    let shards = config.cores.shards(host.cores).get();
    let (limit, needed) = (host.locked_memory.soft, u64::from(shards) * LOCKED_BY_SHARD);
    (limit < needed && !host.has_ipc_lock).then(|| {
        warning(
            format!(
                "only {limit} bytes of memory can be locked, and io_uring may need {needed} for {shards} shards"
            ),
            "raise the limit as `millrace tune --check` recommends, or set io = portable",
        )
    })
}

fn blocker(host: &HostInfo) -> Option<UringUnavailable> {
    let kernel = &host.kernel;
    let blocker = |problem: String, fix: &str| {
        let fix = fix.to_owned();
        Some(UringUnavailable { problem, fix })
    };
    let Some(reason) = &host.io_uring else {
        return locked_memory(host);
    };
    match reason {
        UnavailableReason::Operations(missing) => blocker(
            format!(
                "kernel {kernel} lacks the io_uring operations {}",
                missing.join(", ")
            ),
            "run Linux 5.8 or later",
        ),
        UnavailableReason::Rejected(_) if host.io_uring_disabled.is_some_and(|level| level > 0) => {
            blocker(
                format!(
                    "io_uring is switched off (kernel.io_uring_disabled is {})",
                    host.io_uring_disabled.unwrap_or_default()
                ),
                "sudo sysctl -w kernel.io_uring_disabled=0",
            )
        }
        UnavailableReason::Rejected(libc::ENOSYS) => blocker(
            format!("kernel {kernel} has no io_uring, or a seccomp filter hides it"),
            &format!("run Linux 5.8 or later; {SECCOMP_FIX}"),
        ),
        UnavailableReason::Rejected(libc::EPERM | libc::EACCES) => blocker(
            "io_uring is not permitted (a seccomp filter or a security module refuses it)"
                .to_owned(),
            SECCOMP_FIX,
        ),
        UnavailableReason::Rejected(libc::ENOMEM) => blocker(
            "no memory can be locked for an io_uring".to_owned(),
            "ulimit -l 65536 (in a systemd unit: LimitMEMLOCK=64M)",
        ),
        UnavailableReason::Rejected(errno) => blocker(
            format!(
                "io_uring cannot be used ({})",
                std::io::Error::from_raw_os_error(*errno)
            ),
            "run Linux 5.8 or later",
        ),
    }
}

fn locked_memory(host: &HostInfo) -> Option<UringUnavailable> {
    let limit = host.locked_memory.soft;
    (limit < MIN_LOCKED_MEMORY).then(|| UringUnavailable {
        problem: format!(
            "only {limit} bytes of memory can be locked, io_uring needs {MIN_LOCKED_MEMORY}"
        ),
        fix: "ulimit -l 65536 (in a systemd unit: LimitMEMLOCK=64M; docker: --ulimit memlock=67108864)"
            .to_owned(),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::super::tests::{assert_one, findings_for, findings_with};
    use super::*;
    use crate::checks::Severity;
    use crate::config::Layers;

    #[test]
    fn missing_io_uring_is_not_fatal_and_suggests_a_fix() {
        let switched_off = findings_for(|host| {
            host.io_uring = Some(UnavailableReason::Rejected(libc::EPERM));
            host.io_uring_disabled = Some(2);
        });
        let fix = "sysctl -w kernel.io_uring_disabled=0";
        assert_one(
            &switched_off,
            Severity::Warning,
            &["is 2", "runs without it", fix],
        );
        let seccomp =
            findings_for(|host| host.io_uring = Some(UnavailableReason::Rejected(libc::EPERM)));
        let parts = ["millrace check --seccomp", "seccomp=millrace-seccomp.json"];
        assert_one(&seccomp, Severity::Warning, &parts);
        let old = findings_for(|host| {
            host.kernel = "5.4.0".to_owned();
            host.io_uring = Some(UnavailableReason::Operations(vec!["openat", "statx"]));
        });
        let parts = ["5.4.0", "openat, statx", "Linux 5.8"];
        assert_one(&old, Severity::Warning, &parts);
        let locked = findings_for(|host| host.locked_memory.soft = 64 << 10);
        let parts = ["65536 bytes", "ulimit -l", "LimitMEMLOCK"];
        assert_one(&locked, Severity::Warning, &parts);
    }

    #[test]
    fn locked_memory_is_compared_with_the_number_of_shards() {
        let findings = |cores, capabilities, io| {
            findings_with(Layers::default().flag("io", io).unwrap(), |host| {
                host.locked_memory.soft = 8 << 20;
                host.cores = cores;
                host.has_ipc_lock = host_info::has_ipc_lock(&format!("CapEff:\t{capabilities}\n"));
            })
        };
        let (user, root_in_container, root) = ("0", "00000000a80425fb", "000001ffffffffff");
        for io in ["auto", "uring"] {
            for limited in [user, root_in_container] {
                assert_one(
                    &findings(26, limited, io),
                    Severity::Warning,
                    &["26 shards"],
                );
                assert_eq!(findings(25, limited, io), []);
            }
            assert_eq!(findings(26, root, io), []);
        }
        assert_eq!(findings(26, user, "portable"), []);
    }

    #[test]
    fn auto_chooses_the_portable_runtime_on_arm64() {
        assert_eq!(resolve(Io::Auto, "x86_64"), Io::Auto);
        assert_eq!(resolve(Io::Auto, "aarch64"), Io::Portable);
        assert_eq!(resolve(Io::Uring, "aarch64"), Io::Uring);
        let blocked = findings_for(|host| {
            host.architecture = "aarch64";
            host.io_uring = Some(UnavailableReason::Rejected(libc::EPERM));
        });
        assert_eq!(blocked, []);
        let uring = Layers::default().flag("io", "uring").unwrap();
        let explicit = findings_with(uring, |host| host.architecture = "aarch64");
        assert_one(&explicit, Severity::Warning, &["aarch64", "io = auto"]);
    }

    #[test]
    fn an_explicit_io_uring_choice_is_obeyed() {
        let reject =
            |host: &mut HostInfo| host.io_uring = Some(UnavailableReason::Rejected(libc::EPERM));
        let with_io = |io| Layers::default().flag("io", io).unwrap();
        assert_one(
            &findings_with(with_io("uring"), reject),
            Severity::Error,
            &["not permitted", "io = auto"],
        );
        assert_eq!(findings_with(with_io("portable"), reject), []);
    }
}
