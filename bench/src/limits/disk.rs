//! Measures the device with a dedicated file and io_uring. O_DIRECT bypasses the page cache, and
//! appends use O_DSYNC so that each write is durable on completion.
//!
//! Invariant: no operation is in flight between measurements, so the buffers may be dropped.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use io_uring::{IoUring, opcode, types};
use tempfile::TempPath;

use super::probe::PAUSE;
use super::{BlockState, Item, Probe};
use crate::BenchError;
use crate::measure::Latencies;

/// O_DIRECT alignment of addresses, lengths and offsets that suits all common devices.
const ALIGNMENT: usize = 4096;

/// Length of the zeroed region, equal to a segment. Writes wrap around to its start.
const ZEROED_LEN: u64 = 128 << 20;

/// Length of the reserved region for each append size. No block is written twice, so a measurement
/// stops at the end of its region.
const RESERVED_LEN: u64 = 128 << 20;

/// Number of reserved regions, one per append size.
const RESERVED_REGIONS: u64 = super::AppendSize::ALL.len() as u64;

/// Size of a sequential write or read. `SEQUENTIAL_DEPTH` of them are in flight.
const SEQUENTIAL_IO_SIZE: usize = 1 << 20;
const SEQUENTIAL_DEPTH: usize = 4;

/// A file with zeroed or reserved blocks.
#[derive(Debug)]
pub(super) struct TestFile {
    path: TempPath,
    block_state: BlockState,
}

impl TestFile {
    /// Creates the file in `directory`. It is removed on drop.
    pub(super) fn prepare(directory: &Path, block_state: BlockState) -> Result<Self, BenchError> {
        let limits_error = |action: &str, error: io::Error| {
            BenchError::Limits(format!("{action} in {}: {error}", directory.display()))
        };
        let path = tempfile::Builder::new()
            .prefix("millrace-limits.")
            .tempfile_in(directory)
            .map_err(|error| limits_error("cannot create a file", error))?
            .into_temp_path();
        let file = Self { path, block_state };
        match block_state {
            BlockState::Zeroed => file
                .fill()
                .map_err(|error| limits_error("cannot write with direct I/O (O_DIRECT)", error))?,
            BlockState::Reserved => file
                .reserve(RESERVED_LEN * RESERVED_REGIONS)
                .map_err(|error| limits_error("cannot reserve blocks", error))?,
        }
        Ok(file)
    }

    /// Runs one probe for `time`, or until the reserved blocks run out.
    pub(super) fn measure(&mut self, probe: Probe, time: Duration) -> Result<Item, BenchError> {
        let result = match probe {
            Probe::Append(size, block_state) => {
                assert_eq!(
                    block_state, self.block_state,
                    "the append probe matches the block state of the file"
                );
                let (from, should_wrap) = match block_state {
                    BlockState::Zeroed => (0, true),
                    BlockState::Reserved => (size as u64 * RESERVED_LEN, false),
                };
                let len = if should_wrap {
                    ZEROED_LEN
                } else {
                    RESERVED_LEN
                };
                self.run(&Pattern {
                    kind: IoKind::Append,
                    io_size: size.bytes(),
                    depth: 1,
                    from,
                    len,
                    should_wrap,
                    pause: Duration::ZERO,
                    time,
                })
            }
            Probe::RestedAppend => self.run(&Pattern {
                kind: IoKind::Append,
                io_size: super::AppendSize::Kib4.bytes(),
                depth: 1,
                pause: PAUSE,
                ..sequential(IoKind::Append, time)
            }),
            Probe::Write => self.run(&sequential(IoKind::Write, time)),
            Probe::Read => self.run(&sequential(IoKind::Read, time)),
            other => panic!("{} is not a disk probe", other.name()),
        };
        let (latencies, bytes, elapsed) = result.map_err(|error| {
            BenchError::Limits(format!(
                "{} in {}: {error}",
                probe.name(),
                self.path.display()
            ))
        })?;
        let rate = Item::rate(probe, latencies.count(), bytes, elapsed);
        Ok(match probe {
            Probe::RestedAppend => Item::latency(probe, &latencies),
            Probe::Append(..) => Item {
                megabytes_per_second: rate.megabytes_per_second,
                ..Item::latency(probe, &latencies)
            },
            _ => rate,
        })
    }

    /// Fills the file with zeros and syncs it.
    fn fill(&self) -> io::Result<()> {
        let file = self.open(IoKind::Write)?;
        let zeros = AlignedBytes::zeroed(SEQUENTIAL_IO_SIZE);
        let mut at = 0;
        while at < ZEROED_LEN {
            std::os::unix::fs::FileExt::write_all_at(&file, zeros.as_slice(), at)?;
            at += SEQUENTIAL_IO_SIZE as u64;
        }
        file.sync_all()
    }

    fn reserve(&self, len: u64) -> io::Result<()> {
        let file = self.open(IoKind::Write)?;
        let len = i64::try_from(len).map_err(io::Error::other)?;
        // SAFETY: a system call with an open descriptor and plain numbers.
        match unsafe { libc::fallocate(file.as_raw_fd(), 0, 0, len) } {
            0 => file.sync_all(),
            _ => Err(io::Error::last_os_error()),
        }
    }

    fn open(&self, kind: IoKind) -> io::Result<File> {
        let durable = match kind {
            IoKind::Append => libc::O_DSYNC,
            IoKind::Write | IoKind::Read => 0,
        };
        OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(libc::O_DIRECT | durable)
            .open(&self.path)
    }

    /// Runs the pattern. Returns the latencies, the bytes transferred and the elapsed time.
    fn run(&self, pattern: &Pattern) -> io::Result<(Latencies, u64, Duration)> {
        let file = self.open(pattern.kind)?;
        let mut in_flight = InFlight::new(pattern);
        let mut ring = IoUring::new(pattern.depth as u32)?;
        let mut latencies = Latencies::default();
        let started_at = Instant::now();
        let deadline = started_at + pattern.time;
        for slot in 0..pattern.depth {
            in_flight.submit(&mut ring, &file, slot)?;
        }
        while in_flight.pending > 0 {
            ring.submit_and_wait(1)?;
            let now = Instant::now();
            loop {
                let next = ring.completion().next();
                let Some(completion) = next else { break };
                latencies.record(in_flight.complete_slot(
                    completion.user_data(),
                    completion.result(),
                    now,
                )?);
                if now < deadline {
                    if !pattern.pause.is_zero() {
                        std::thread::sleep(pattern.pause);
                    }
                    in_flight.submit(&mut ring, &file, completion.user_data() as usize)?;
                }
            }
        }
        let bytes = latencies.count() * pattern.io_size as u64;
        Ok((latencies, bytes, started_at.elapsed()))
    }
}

/// Flushes pending writes of the file system that holds `directory`.
pub(super) fn sync_file_system(directory: &Path) -> io::Result<()> {
    let directory = File::open(directory)?;
    // SAFETY: a system call with an open descriptor.
    match unsafe { libc::syncfs(directory.as_raw_fd()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

fn sequential(kind: IoKind, time: Duration) -> Pattern {
    Pattern {
        kind,
        io_size: SEQUENTIAL_IO_SIZE,
        depth: SEQUENTIAL_DEPTH,
        from: 0,
        len: ZEROED_LEN,
        should_wrap: true,
        pause: Duration::ZERO,
        time,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IoKind {
    Append,
    Write,
    Read,
}

/// An I/O pattern.
#[derive(Debug)]
struct Pattern {
    kind: IoKind,
    io_size: usize,
    depth: usize,
    from: u64,
    len: u64,
    /// Whether to wrap around at the end of the region.
    should_wrap: bool,
    /// Pause between two operations.
    pause: Duration,
    time: Duration,
}

/// The operations in flight, with a buffer and a start time per slot.
struct InFlight<'a> {
    pattern: &'a Pattern,
    slots: Vec<(AlignedBytes, Instant)>,
    next: u64,
    pending: usize,
}

impl<'a> InFlight<'a> {
    fn new(pattern: &'a Pattern) -> Self {
        let mut random = fastrand::Rng::with_seed(1);
        let slots = (0..pattern.depth).map(|_| {
            let mut bytes = AlignedBytes::zeroed(pattern.io_size);
            // Random data, because a device may optimize zeros or duplicate blocks.
            random.fill(bytes.as_mut_slice());
            (bytes, Instant::now())
        });
        Self {
            pattern,
            slots: slots.collect(),
            next: 0,
            pending: 0,
        }
    }

    /// Submits the next operation in `slot`, unless the region is exhausted.
    fn submit(&mut self, ring: &mut IoUring, file: &File, slot: usize) -> io::Result<()> {
        let Pattern { io_size, len, .. } = *self.pattern;
        if self.next + io_size as u64 > len {
            if !self.pattern.should_wrap {
                return Ok(());
            }
            self.next = 0;
        }
        let at = self.pattern.from + self.next;
        self.next += io_size as u64;
        let (bytes, started) = &mut self.slots[slot];
        let (fd, io_size) = (types::Fd(file.as_raw_fd()), io_size as u32);
        let entry = match self.pattern.kind {
            IoKind::Append | IoKind::Write => opcode::Write::new(fd, bytes.as_ptr(), io_size)
                .offset(at)
                .build(),
            IoKind::Read => opcode::Read::new(fd, bytes.as_mut_ptr(), io_size)
                .offset(at)
                .build(),
        };
        *started = Instant::now();
        // SAFETY: the file and the buffer outlive the operation. `run` returns either with nothing
        // pending or with an error, in which case `Drop` leaks the buffers.
        unsafe { ring.submission().push(&entry.user_data(slot as u64)) }
            .map_err(|_| io::Error::other("the submission queue is full"))?;
        self.pending += 1;
        Ok(())
    }

    /// Completes the operation in `slot` and returns its latency.
    fn complete_slot(&mut self, slot: u64, result: i32, now: Instant) -> io::Result<Duration> {
        self.pending -= 1;
        if result < 0 {
            return Err(io::Error::from_raw_os_error(-result));
        }
        if result as usize != self.pattern.io_size {
            return Err(io::Error::other(
                "the device transferred only part of the data",
            ));
        }
        Ok(now - self.slots[slot as usize].1)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if self.pending > 0 {
            std::mem::forget(std::mem::take(&mut self.slots));
        }
    }
}

/// A buffer aligned for O_DIRECT.
struct AlignedBytes {
    start: std::ptr::NonNull<u8>,
    layout: Layout,
}

impl AlignedBytes {
    fn zeroed(len: usize) -> Self {
        assert!(len > 0, "the buffer is not empty");
        let layout =
            Layout::from_size_align(len, ALIGNMENT).expect("the alignment is a small power of two");
        // SAFETY: the layout is not empty.
        let start = unsafe { alloc(layout) };
        let Some(start) = std::ptr::NonNull::new(start) else {
            handle_alloc_error(layout);
        };
        // SAFETY: `len` bytes from `start` were allocated just now.
        unsafe { start.as_ptr().write_bytes(0, len) };
        Self { start, layout }
    }

    fn as_ptr(&self) -> *const u8 {
        self.start.as_ptr()
    }

    fn as_mut_ptr(&mut self) -> *mut u8 {
        self.start.as_ptr()
    }

    fn as_slice(&self) -> &[u8] {
        // SAFETY: initialised at its creation, and borrowed with `self`.
        unsafe { std::slice::from_raw_parts(self.as_ptr(), self.layout.size()) }
    }

    fn as_mut_slice(&mut self) -> &mut [u8] {
        // SAFETY: initialised at its creation, and borrowed mutably with `self`.
        unsafe { std::slice::from_raw_parts_mut(self.as_mut_ptr(), self.layout.size()) }
    }
}

impl Drop for AlignedBytes {
    fn drop(&mut self) {
        // SAFETY: allocated with this layout, and freed once.
        unsafe { dealloc(self.start.as_ptr(), self.layout) }
    }
}
