//! Preserves a gap between a log's end and its journal records when the journal is about to be
//! removed. The gap is recorded in the log's own files as ordinary damage.
//!
//! The log's end is followed by zeros and then by a write that contains the journal's frames and
//! whose header confirms the missing records as durable. Every later recovery therefore detects
//! damage at that point, and skipping the damage restores those frames.
//!
//! **Invariant:** a header is durable only after all frames, and the last header before the others.
//! The journal is not replayed into a damaged log, so a crash must not leave damage without them.

use super::Log;
use crate::disk::{BLOCK_LEN, Disk, DiskError, Durability, File, OpenMode};
use crate::files::AccessMode;
use crate::frames::{self, Run};
use millrace_macros::boxed;
use millrace_model::{FRAME_HEADER_LEN, Offset, WriteHeader};

/// A sealed write header and its position in a buffer.
type PlacedHeader = (usize, [u8; FRAME_HEADER_LEN]);

/// Writes the journal's frames after a gap to the log's files.
pub(super) struct GapWriter<'a, D: Disk> {
    log: &'a Log<D>,
}

impl<'a, D: Disk> GapWriter<'a, D> {
    pub(super) const fn new(log: &'a Log<D>) -> Self {
        Self { log }
    }

    #[boxed]
    pub(super) async fn preserve_gap(&self) -> Result<bool, DiskError> {
        let _guard = self.log.device_gate().enter().await;
        let latch = {
            let mut state = self.log.state_mut();
            if !state.health.has_gap() {
                return Ok(false);
            }
            state.health.begin_gap_write()
        };
        let written = self.write_after_gap().await;
        self.log.state_mut().health.end_gap_write(latch);
        written.map(|()| true)
    }

    async fn write_after_gap(&self) -> Result<(), DiskError> {
        self.log.write_all().await?;
        let (mut bytes, headers) = self.encode_after_gap().await?;
        let position = self.log.state().appender.written().clone();
        let has_file = self.log.state().segments.has_file(position.segment);
        if !has_file {
            let mode = OpenMode::CreateNew(Durability::OnSync);
            let disk = &self.log.storage().disk;
            self.log.storage().require_folder(self.log.dir()).await?;
            match disk.open(&self.log.path(position.segment), mode).await {
                Err(error) if error.source.kind() != std::io::ErrorKind::AlreadyExists => {
                    return Err(error);
                }
                _ => disk.sync_dir(self.log.dir()).await?,
            }
        }
        let file = self
            .log
            .file(position.segment, AccessMode::WriteOnSync)
            .await?;
        let (earlier, last) = headers.split_at(headers.len().saturating_sub(1));
        for added in [&[], last, earlier] {
            for (at, header) in added {
                bytes[*at..][..FRAME_HEADER_LEN].copy_from_slice(header);
            }
            let page = self.log.storage().page_of(&bytes);
            file.write_at(&page, position.position.block_ceil().0)
                .await?;
            file.sync().await?;
        }
        Ok(())
    }

    /// Builds the bytes to write after the log's end, with zeros in place of their write headers.
    async fn encode_after_gap(&self) -> Result<(Vec<u8>, Vec<PlacedHeader>), DiskError> {
        let (seed, header_state, mut next) = {
            let state = self.log.state();
            (
                state.seed,
                state.header_state(),
                state.appender.written().offset,
            )
        };
        let journal = self.log.storage().journal();
        let journal = journal.expect("a hole implies that the log has a journal");
        let (mut bytes, mut headers) = (Vec::<u8>::new(), Vec::new());
        for located_run in journal.runs_of(self.log.id(), self.log.generation()) {
            let (page, range) = journal.read(&located_run.frames).await?;
            let full_run = Run {
                range,
                base: located_run.run.base,
                next: located_run.run.next,
            };
            let part = full_run.slice(page.as_ref(), next, Offset(u64::MAX), usize::MAX, true);
            let Some(part) = part else { continue };
            if part.base > next {
                // Leave space for the filler that will skip the gap.
                bytes.resize(bytes.len().next_multiple_of(BLOCK_LEN) + BLOCK_LEN, 0);
            }
            let frames = &page.as_ref()[part.range];
            let header = WriteHeader {
                magic: WriteHeader::MAGIC,
                checksum: 0,
                frames_len: u32::try_from(frames.len()).expect("a run is short"),
                // The log has not seen these epochs, and a scan stops where an epoch decreases.
                leader_epoch: frames::first_epoch(frames),
                next_offset: part.base,
                durable_end: part.base,
                log_start: header_state.log_start,
                timestamp: header_state.now,
                reserved: [0; 2],
            };
            headers.push((bytes.len(), header.seal(seed)));
            bytes.extend([0; FRAME_HEADER_LEN]);
            bytes.extend_from_slice(frames);
            next = part.next;
        }
        Ok((bytes, headers))
    }
}
