//! Checks that this process can use the data directory.

use std::path::{Path, PathBuf};

use super::{DirectIo, Finding, HostInfo, error, warning};
use crate::config::{Config, DiskMode};

/// Free space below which a warning is reported.
const LOW_SPACE: u64 = 1 << 30;

/// Directories that are lost when a container or a systemd service with `PrivateTmp` stops.
const TEMPORARY: [&str; 2] = ["/tmp", "/var/tmp"];

pub(super) fn evaluate(host: &HostInfo, config: &Config, findings: &mut Vec<Finding>) {
    match unusable(host, &config.data_dir) {
        Some(finding) => findings.push(finding),
        None => check_disk_mode(host, config, findings),
    }
    if let Some(free) = host.free_bytes.filter(|free| *free < LOW_SPACE) {
        let path = config.data_dir.display();
        findings.push(warning(
            format!("only {} MiB are free in {path}", free >> 20),
            format!(
                "free up space (df -h {path}), or lower log.retention.ms or log.retention.bytes"
            ),
        ));
    }
}

/// Checks that the file system supports the configured `disk.mode`.
fn check_disk_mode(host: &HostInfo, config: &Config, findings: &mut Vec<Finding>) {
    let path = config.data_dir.display();
    if let (DirectIo::Rejected(reason), DiskMode::Direct) = (&host.direct_io, config.disk_mode) {
        findings.push(error(
            format!("the file system of {path} does not support direct I/O (O_DIRECT): {reason}"),
            "put --data-dir on ext4 or XFS; for development: --disk-mode buffered",
        ));
    }
    if config.disk_mode == DiskMode::Buffered {
        findings.push(warning(
            "disk.mode is buffered: files go through the page cache, which is for development",
            "--disk-mode direct",
        ));
    }
}

/// Returns the first reason the directory cannot be used. An earlier problem makes the later checks
/// unreliable.
fn unusable(host: &HostInfo, directory: &Path) -> Option<Finding> {
    let path = directory.display();
    let (user, group) = host.user;
    if let Some(state_directory) = persistent_alternative(host, directory) {
        return Some(error(
            format!("{path} is for temporary files: this service would lose its data"),
            format!(
                "data.dir = \"{}\", or log.dirs in a Kafka configuration",
                state_directory.display()
            ),
        ));
    }
    if let Some(reason) = &host.unwritable {
        return Some(error(
            format!("data directory {path} cannot be written by user {user}: {reason}"),
            fix_unwritable(reason, &path.to_string(), host),
        ));
    }
    if host.has_kafka_data {
        return Some(error(
            format!("{path} holds the data of Apache Kafka, which this broker does not read"),
            "choose another --data-dir; MirrorMaker copies the topics while both run",
        ));
    }
    if let Some(state_directory) = &host.inaccessible_file {
        return Some(error(
            format!(
                "{} belongs to another user, and this broker runs as {user}",
                state_directory.display()
            ),
            format!("sudo chown -R {user}:{group} {path}{}", volume_hint(host)),
        ));
    }
    let lock_holder = host.lock_holder.as_ref()?;
    Some(error(
        lock_holder,
        "stop that broker, or choose another --data-dir",
    ))
}

/// Returns the service's state directory if the data directory is temporary and the state directory
/// is not.
fn persistent_alternative<'a>(host: &'a HostInfo, directory: &Path) -> Option<&'a PathBuf> {
    let is_temporary = |path: &Path| TEMPORARY.iter().any(|parent| path.starts_with(parent));
    let state = host.state_directory.as_ref()?;
    (is_temporary(directory) && !is_temporary(state)).then_some(state)
}

/// Suggests a fix for the operating system error that made the directory unwritable.
fn fix_unwritable(reason: &str, path: &str, host: &HostInfo) -> String {
    let is_errno = |errno: i32| reason.contains(&format!("(os error {errno})"));
    let (user, group) = host.user;
    if is_errno(libc::EEXIST) || is_errno(libc::ENOTDIR) {
        format!("a file is in the way: ls -ld {path}; or another --data-dir")
    } else if is_errno(libc::ENOSPC) || is_errno(libc::EDQUOT) {
        format!("free up space: df -h {path}; df -i {path}; or another --data-dir")
    } else if is_errno(libc::EROFS) && host.state_directory.is_some() {
        format!(
            "mount a volume for {path} in a container, or set ReadWritePaths={path} in the systemd unit (`systemctl edit millrace`); or another --data-dir"
        )
    } else if is_errno(libc::EROFS) {
        format!(
            "mount it writable: mount -o remount,rw $(df --output=target {path} | tail -1); or another --data-dir"
        )
    } else {
        format!(
            "sudo install -d -o {user} -g {group} {path}{}; or another --data-dir",
            volume_hint(host)
        )
    }
}

/// Returns an extra hint for container volumes, because containers have no `sudo`.
fn volume_hint(host: &HostInfo) -> &'static str {
    match host.state_directory {
        Some(_) => " (for a container volume, run this on the host, or set fsGroup in Kubernetes)",
        None => "",
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::super::Severity;
    use super::super::tests::{assert_one, findings_for, findings_with};
    use super::*;
    use crate::config::Layers;

    #[test]
    fn an_unusable_directory_reports_the_cause() {
        let locked = findings_for(|host| host.lock_holder = Some("in use (process 42)".to_owned()));
        assert_one(&locked, Severity::Error, &["process 42"]);
        let foreign = findings_for(|host| host.has_kafka_data = true);
        assert_one(&foreign, Severity::Error, &["Apache Kafka", "MirrorMaker"]);
        let full = findings_for(|host| host.free_bytes = Some(5 << 20));
        assert_one(&full, Severity::Warning, &["5 MiB"]);
    }

    #[test]
    fn a_directory_of_another_user_reports_the_command_to_fix_it() {
        let reject = |host: &mut HostInfo| {
            host.unwritable = Some("Permission denied (os error 13)".to_owned());
        };
        let parts = [
            "./data",
            "Permission denied",
            "install -d -o 65532 -g 65532 ./data;",
        ];
        assert_one(&findings_for(reject), Severity::Error, &parts);
        let in_a_container = findings_for(|host| {
            reject(host);
            host.state_directory = Some("/var/lib/millrace".into());
        });
        assert_one(&in_a_container, Severity::Error, &["volume", "fsGroup"]);
        // The same permissions also prevent checking whether another broker holds the lock.
        let left_by_root = findings_for(|host| {
            host.inaccessible_file = Some("./data/lock".into());
            host.lock_holder = Some("cannot open ./data/lock".to_owned());
        });
        let parts = [
            "./data/lock belongs to another",
            "chown -R 65532:65532 ./data",
        ];
        assert_one(&left_by_root, Severity::Error, &parts);
    }

    #[test]
    fn a_service_requires_a_persistent_data_directory() {
        let findings_for = |directory: &str, state: Option<&str>| {
            let layers = Layers::default().flag("data.dir", directory).unwrap();
            findings_with(layers, |host| {
                host.state_directory = state.map(PathBuf::from)
            })
        };
        let state = Some("/var/lib/millrace");
        let parts = ["/tmp/kafka-logs", "data.dir = \"/var/lib/millrace\""];
        assert_one(
            &findings_for("/tmp/kafka-logs", state),
            Severity::Error,
            &parts,
        );
        assert_eq!(findings_for("/var/lib/millrace", state), []);
        assert_eq!(findings_for("/tmp/kafka-logs", None), []);
        assert_eq!(findings_for("/tmp/a/data", Some("/tmp/a")), []);
    }

    #[test]
    fn missing_direct_io_suggests_buffered_mode() {
        let reject = |host: &mut HostInfo| host.direct_io = DirectIo::Rejected("EINVAL".to_owned());
        assert_one(
            &findings_for(reject),
            Severity::Error,
            &["EINVAL", "--disk-mode buffered"],
        );
        let buffered = Layers::default().flag("disk.mode", "buffered").unwrap();
        assert_one(
            &findings_with(buffered, reject),
            Severity::Warning,
            &["for development"],
        );
    }
}
