//! Flips a bit in a log while its machine is down, and restores it at the end. The replica must
//! detect the corruption or not need the data.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use millrace_model::{FRAME_ALIGN, FrameHeader, LogId};
use millrace_storage::disk::memory::MemoryDisk;

use super::ledger::Ledger;
use super::machine::Machine;

/// A flipped bit in a segment file.
pub(super) struct BitFlip {
    pub(super) machine: Rc<Machine>,
    path: PathBuf,
    byte: u64,
    bit: u8,
    /// The byte's value after the flip.
    value: Option<u8>,
}

impl BitFlip {
    /// Flips a bit of long-durable data in a log of the topic with this id. Returns `None` if there
    /// is no such data, or if it may be the only copy of uncommitted records, which would be lost
    /// by design.
    pub(super) fn flip(
        machine: &Rc<Machine>,
        topic: &str,
        ledger: &Ledger,
        random: &mut fastrand::Rng,
    ) -> Option<Self> {
        let disk = machine.disk();
        let is_of_log = |path: &Path| {
            path.extension().is_some_and(|it| it == "log")
                && path.parent().is_some_and(|log| {
                    let name = log.file_name().map(|name| name.to_string_lossy());
                    name.is_some_and(|name| name.starts_with(topic))
                })
        };
        let mut files = disk.files(Path::new("/data"));
        files.retain(|(path, len)| *len > 0 && is_of_log(path));
        // Skip each log's last segment, because damage to the last write looks like a torn write.
        let is_last = |at: usize| {
            let log = |at: usize| files.get(at).and_then(|(path, _)| path.parent());
            log(at) != log(at + 1)
        };
        let older: Vec<_> = (0..files.len()).filter(|at| !is_last(*at)).collect();
        let at = *older.get(random.usize(..older.len().max(1)))?;
        let (path, len) = files.swap_remove(at);
        let (byte, bit) = (random.u64(..len), random.u8(..8));
        if !is_committed(&disk, &path, byte, ledger)? {
            return None;
        }
        disk.flip(&path, byte, bit).ok()?;
        tracing::debug!(broker = %machine.id, ?path, byte, bit, "flipping a bit");
        let value = byte_at(&disk, &path, byte);
        Some(Self {
            machine: Rc::clone(machine),
            path,
            byte,
            bit,
            value,
        })
    }

    /// Restores the bit while the machine is down, unless the byte has been rewritten since.
    pub(super) fn restore_bit(self) {
        let disk = self.machine.disk();
        if byte_at(&disk, &self.path, self.byte) == self.value {
            // The file is gone if the log was moved off this broker in the meantime.
            let _ = disk.flip(&self.path, self.byte, self.bit);
        }
    }
}

/// Whether the batch that contains this byte, or else the last batch before it, is committed.
fn is_committed(disk: &MemoryDisk, path: &Path, byte: u64, ledger: &Ledger) -> Option<bool> {
    let directory = path.parent()?.file_name()?.to_str()?;
    let (topic, partition) = directory.rsplit_once('-')?;
    let log = LogId {
        topic: topic.parse().ok()?,
        partition: partition.parse().ok()?,
    };
    let content = disk.content(path).ok()?;
    let header_at = |at| FrameHeader::parse(content.get(at..)?, log.checksum_seed()).ok();
    let mut starts = (0..=usize::try_from(byte).ok()?)
        .rev()
        .filter(|at| at.is_multiple_of(FRAME_ALIGN));
    let end = ledger.committed_end(log.partition.0.try_into().ok()?);
    let last = starts.find_map(header_at);
    Some(last.is_none_or(|frame| frame.next_offset().0 <= end))
}

fn byte_at(disk: &MemoryDisk, path: &Path, byte: u64) -> Option<u8> {
    let content = disk.content(path).ok()?;
    content.get(usize::try_from(byte).ok()?).copied()
}
