//! File operations. Each operation owns its buffer and a handle to its file.

use std::ffi::{CString, c_int};
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::rc::Rc;

use crate::operation::{OperationHandle, Request};
use crate::shard_runtime::existing;

/// Permissions of a new file, before the umask.
pub(crate) const MODE: libc::mode_t = 0o666;

/// An open file of this shard. It is closed when the last clone is dropped, including clones held
/// by operations, so no operation can write to a reused descriptor.
#[derive(Clone, Debug)]
pub struct Handle(Rc<Descriptor>);

#[derive(Debug)]
struct Descriptor(ManuallyDrop<OwnedFd>);

impl Drop for Descriptor {
    fn drop(&mut self) {
        // SAFETY: the value is not used again, because its owner is being dropped.
        let file = unsafe { ManuallyDrop::take(&mut self.0) };
        match existing() {
            // Close asynchronously: the last close of a deleted file frees its space, which takes
            // time.
            Some(runtime) => {
                runtime.count(|stats| stats.closed += 1);
                runtime.close(file);
            }
            None => drop(file),
        }
    }
}

impl AsFd for Handle {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.0.as_fd()
    }
}

impl AsRawFd for Handle {
    fn as_raw_fd(&self) -> RawFd {
        self.0.0.as_raw_fd()
    }
}

impl From<OwnedFd> for Handle {
    fn from(file: OwnedFd) -> Self {
        if let Some(runtime) = existing() {
            runtime.count(|stats| stats.opened += 1);
        }
        Self(Rc::new(Descriptor(ManuallyDrop::new(file))))
    }
}

/// Options for opening a file. Read access is always included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// Open for writing too.
    pub write: bool,
    /// Create the file, and fail if it exists.
    pub create_new: bool,
    /// Bypass the page cache (`O_DIRECT`).
    pub direct: bool,
    /// Make each write durable on completion (`O_DSYNC`).
    pub durable: bool,
}

impl Access {
    fn flags(self) -> c_int {
        let flag = |is_set: bool, flag: c_int| if is_set { flag } else { 0 };
        let mode = if self.write {
            libc::O_RDWR
        } else {
            libc::O_RDONLY
        };
        mode | flag(self.create_new, libc::O_CREAT | libc::O_EXCL)
            | flag(self.direct, libc::O_DIRECT)
            | flag(self.durable, libc::O_DSYNC)
    }
}

/// Opens a file.
///
/// # Errors
/// The operating system's error.
pub async fn open(path: &Path, access: Access) -> io::Result<Handle> {
    open_with(path, access.flags()).await
}

/// Opens a directory, so that [`sync_all`] can make its entries durable.
///
/// # Errors
/// The operating system's error.
pub async fn open_directory(path: &Path) -> io::Result<Handle> {
    open_with(path, libc::O_RDONLY | libc::O_DIRECTORY).await
}

async fn open_with(path: &Path, flags: c_int) -> io::Result<Handle> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let request = Request::Open {
        path: path.as_ptr(),
        flags: flags | libc::O_CLOEXEC,
    };
    let operation = OperationHandle::begin(request, Some(Box::new(path)));
    let descriptor = operation.outcome().await.0?;
    let descriptor = RawFd::try_from(descriptor).map_err(io::Error::other)?;
    // SAFETY: the descriptor was just opened for this call and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(descriptor) }.into())
}

/// Writes `memory` to a file at offset `at` and returns the number of bytes written, which may be
/// short.
pub fn write<M: AsRef<[u8]> + 'static>(
    file: &Handle,
    memory: M,
    at: u64,
) -> impl Future<Output = io::Result<usize>> + use<M> {
    // Box the buffer before taking its address, so that it does not move.
    let memory = Box::new((memory, file.clone()));
    let bytes = memory.0.as_ref();
    let len = length(bytes);
    let request = Request::Write {
        file: file.as_raw_fd(),
        from: bytes.as_ptr(),
        len,
        at,
    };
    let operation = OperationHandle::begin(request, Some(memory));
    operation.runtime().count(|stats| {
        stats.writes += 1;
        stats.write_bytes += u64::from(len);
    });
    async move { operation.outcome().await.0 }
}

/// Reads from a file at offset `at` into `memory`. Returns the number of bytes read, which may be
/// short, and the buffer.
pub fn read<M: AsMut<[u8]> + 'static>(
    file: &Handle,
    memory: M,
    at: u64,
) -> impl Future<Output = (io::Result<usize>, M)> + use<M> {
    let mut memory = Box::new((memory, file.clone()));
    let bytes = memory.0.as_mut();
    let len = length(bytes);
    let request = Request::Read {
        file: file.as_raw_fd(),
        buffer: bytes.as_mut_ptr(),
        len,
        at,
    };
    let operation = OperationHandle::begin(request, Some(memory));
    operation.runtime().count(|stats| {
        stats.reads += 1;
        stats.read_bytes += u64::from(len);
    });
    async move {
        let (read, memory) = operation.outcome().await;
        let memory = memory.and_then(|memory| memory.downcast::<(M, Handle)>().ok());
        let (memory, _) = *memory.expect("the runtime returns the buffer that it was given");
        (read, memory)
    }
}

/// Makes a file's data durable, with the metadata needed to read it back.
pub fn sync(file: &Handle) -> impl Future<Output = io::Result<()>> + use<> {
    begin(
        file,
        Request::Sync {
            file: file.as_raw_fd(),
            with_metadata: false,
        },
    )
}

/// Makes a file's data and metadata durable, or the entries of a directory.
pub fn sync_all(file: &Handle) -> impl Future<Output = io::Result<()>> + use<> {
    begin(
        file,
        Request::Sync {
            file: file.as_raw_fd(),
            with_metadata: true,
        },
    )
}

/// Reserves space for `len` bytes without changing the file's length or content.
pub fn allocate(file: &Handle, len: u64) -> impl Future<Output = io::Result<()>> + use<> {
    begin(
        file,
        Request::Allocate {
            file: file.as_raw_fd(),
            len,
        },
    )
}

fn begin(file: &Handle, request: Request) -> impl Future<Output = io::Result<()>> + use<> {
    let keep_alive = Box::new(file.clone());
    let operation = OperationHandle::begin(request, Some(keep_alive));
    async move { operation.outcome().await.0.map(drop) }
}

/// Returns the length as a `u32`. The kernel shortens oversized transfers anyway.
fn length(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX / 4096 * 4096)
}
