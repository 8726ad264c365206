//! Compares the mounted file systems with those that `/etc/fstab` lists.

use std::fs;
use std::path::{Path, PathBuf};

/// Files that Docker, Podman and systemd create in a container.
const CONTAINER_MARKERS: [&str; 3] = [
    "/.dockerenv",
    "/run/.containerenv",
    "/run/systemd/container",
];

/// The expected and the actual mounts of a host.
#[derive(Clone, Debug)]
pub struct MountTable {
    expected: Vec<PathBuf>,
    mounted: Vec<Mount>,
}

impl MountTable {
    /// Reads the mounts. Returns `None` if they cannot be read, or in a container, whose `fstab`
    /// comes from its image and has no effect.
    pub(crate) fn read() -> Option<Self> {
        let text = |path| Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned());
        let table = Self::parse(&text("/etc/fstab")?, &text("/proc/self/mountinfo")?);
        let is_image = |it: &Mount| it.kind == "overlay" && it.point == Path::new("/");
        let is_container = table.mounted.iter().any(is_image)
            || CONTAINER_MARKERS.iter().any(|it| Path::new(it).exists());
        (!is_container).then_some(table)
    }

    pub(crate) fn parse(fstab: &str, mountinfo: &str) -> Self {
        let point = |line: &str| {
            let mut fields = line.split_whitespace();
            let (source, point) = (fields.next()?, fields.next()?);
            // A directory that is bound to itself needs no disk.
            let needs_disk = point.starts_with('/') && Path::new(source) != Path::new(point);
            let (kind, options) = (fields.next(), fields.next().unwrap_or_default());
            let has_option = |option| options.split(',').any(|it| it == option);
            // Cloud images list a scratch disk at /mnt even on machines that have none.
            let is_optional = matches!(kind, Some("swap" | "ignore"))
                || has_option("noauto") && !has_option("x-systemd.automount")
                || point == "/mnt" && has_option("comment=cloudconfig");
            (needs_disk && !is_optional && !source.starts_with('#')).then(|| unescape(point).into())
        };
        Self {
            expected: fstab.lines().filter_map(point).collect(),
            mounted: mountinfo.lines().filter_map(Mount::parse).collect(),
        }
    }

    /// Returns the mount point that should contain `directory` but has nothing mounted. The
    /// directory does not have to exist.
    pub(crate) fn missing_mount(&self, directory: &Path) -> Option<&Path> {
        let absolute = std::path::absolute(directory).ok()?;
        let directory = resolve(&absolute);
        let containing = || {
            self.mounted
                .iter()
                .filter(|it| directory.starts_with(&it.point))
        };
        let actual = containing()
            .filter(|it| !containing().any(|outer| it.repeats(outer)))
            .max_by_key(|it| it.point.components().count())?;
        self.expected
            .iter()
            .map(PathBuf::as_path)
            // Other mount points are not resolved, because their disks may hang.
            .filter(|point| absolute.starts_with(point) || directory.starts_with(point))
            .find(|point| {
                let point = resolve(point);
                directory.starts_with(&point) && !actual.point.starts_with(&point)
            })
    }
}

/// A mounted file system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mount {
    /// The mount point.
    pub(crate) point: PathBuf,
    /// The directory of the file system that appears at the mount point.
    root: PathBuf,
    /// The file system type, for example `xfs`.
    pub(crate) kind: String,
    /// The mount options and superblock options.
    pub(crate) options: Vec<String>,
    /// The major and minor number of the device.
    pub(crate) device: String,
}

impl Mount {
    /// Parses a `mountinfo` line: ID, parent, device, root, mount point, options, optional fields,
    /// a dash, type, source, superblock options.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let (before, after) = line.split_once(" - ")?;
        let before: Vec<&str> = before.split(' ').collect();
        let after: Vec<&str> = after.split(' ').collect();
        let (&[_, _, device, root, point, options, ..], &[kind, _, ref superblock_options @ ..]) =
            (before.as_slice(), after.as_slice())
        else {
            return None;
        };
        let options = options
            .split(',')
            .chain(superblock_options.iter().flat_map(|list| list.split(',')));
        Some(Self {
            point: PathBuf::from(unescape(point)),
            root: PathBuf::from(unescape(root)),
            kind: kind.to_owned(),
            options: options.map(str::to_owned).collect(),
            device: device.to_owned(),
        })
    }

    /// Returns whether the mount has this option.
    pub(crate) fn has(&self, option: &str) -> bool {
        self.options.iter().any(|candidate| candidate == option)
    }

    /// Returns whether this mount only repeats a directory of `outer` at the same path, as
    /// systemd's `ReadWritePaths` does. A nested Btrfs subvolume is a mount in its own right.
    fn repeats(&self, outer: &Self) -> bool {
        let relative = self.point.strip_prefix(&outer.point);
        self.device == outer.device
            && self.point != outer.point
            && relative.is_ok_and(|relative| outer.root.join(relative) == self.root)
            && !self.has(&format!("subvol={}", self.root.display()))
    }
}

/// Decodes the octal escapes that `mountinfo` and `fstab` use for whitespace and backslashes.
fn unescape(text: &str) -> String {
    let mut out = text.to_owned();
    for (escape, character) in [
        ("\\040", " "),
        ("\\011", "\t"),
        ("\\012", "\n"),
        ("\\134", "\\"),
    ] {
        out = out.replace(escape, character);
    }
    out
}

/// Resolves the symbolic links in the part of a path that exists.
pub(crate) fn resolve(path: &Path) -> PathBuf {
    let resolve_via = |it: &Path| Some(it.canonicalize().ok()?.join(path.strip_prefix(it).ok()?));
    path.ancestors()
        .find_map(resolve_via)
        .unwrap_or_else(|| path.to_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    const ROOT: &str = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n";

    fn is_missing(fstab: &str, mounts: &str, directory: impl AsRef<Path>) -> bool {
        let table = MountTable::parse(fstab, &format!("{ROOT}{mounts}"));
        table.missing_mount(directory.as_ref()).is_some()
    }

    #[test]
    fn only_a_directory_below_a_listed_mount_point_needs_a_mount() {
        let fstab = "UUID=1 / ext4\n#UUID=2 /old xfs\n\nUUID=3\t/disk\\040a/ xfs nofail 0 2\n/swap none swap\n/same /same none bind";
        for directory in ["/disk a", "/disk a/millrace"] {
            assert!(is_missing(fstab, "", directory), "{directory}");
        }
        for directory in ["/disk ab", "/old", "/same/millrace", "/elsewhere"] {
            assert!(!is_missing(fstab, "", directory), "{directory}");
        }
        assert_eq!(
            MountTable::parse(fstab, "").missing_mount("/disk a".as_ref()),
            None
        );
    }

    #[test]
    fn an_entry_without_a_disk_is_ignored() {
        for (rest, expected) in [
            ("swap sw 0 0", false),
            ("ignore defaults", false),
            ("vfat user,noauto 0 0", false),
            ("auto defaults,nofail,comment=cloudconfig 0 2", false),
            ("ext4 nofail,noauto_da_alloc 0 2", true),
            ("xfs noauto,x-systemd.automount", true),
        ] {
            assert_eq!(
                is_missing(&format!("/dev/sdb /mnt {rest}"), "", "/mnt/millrace-absent"),
                expected,
                "{rest}"
            );
        }
    }

    #[test]
    fn a_bind_mount_of_the_bare_mount_point_is_not_the_disk() {
        for (mounts, expected) in [
            ("2 1 8:2 / /disk rw - xfs b rw", false),
            ("2 1 8:2 /volume /disk/data rw - xfs b rw", false),
            ("2 1 8:1 /srv /disk rw - ext4 a rw", false),
            ("2 1 8:1 /disk /disk rw - btrfs a subvol=/disk", false),
            (
                "2 1 8:2 / /disk ro - xfs b rw\n3 2 8:2 /data /disk/data rw - xfs b rw",
                false,
            ),
            ("2 1 8:1 /disk /disk rw - ext4 a rw", true),
            ("2 1 8:1 /disk/data /disk/data rw - ext4 a rw", true),
        ] {
            assert_eq!(
                is_missing("b /disk auto", mounts, "/disk/data"),
                expected,
                "{mounts}"
            );
        }
    }

    #[test]
    fn symbolic_links_are_followed() {
        let root = tempfile::tempdir().unwrap();
        let [disk, link] = ["disk", "link"].map(|it| resolve(root.path()).join(it));
        fs::create_dir(&disk).unwrap();
        std::os::unix::fs::symlink(&disk, &link).unwrap();
        let mounted = format!("2 1 8:2 / {} rw - xfs b rw", disk.display());
        for point in [&disk, &link] {
            let fstab = format!("b {} xfs", point.display());
            assert!(is_missing(&fstab, "", link.join("new")));
            assert!(!is_missing(&fstab, &mounted, link.join("new")));
        }
    }
}
