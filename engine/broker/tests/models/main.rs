//! Loom models of the code that crosses threads. Each runs in every interleaving with a bounded number of preemptions.
//!
//! The shipped source files are compiled into this program unchanged. What they import resolves to stand-ins:
//!
//! | file | replaces |
//! | --- | --- |
//! | `sync` | atomics, locks, threads and the event descriptor, by loom's |
//! | `channels` | `flume` and `futures-channel`, by the same channels with each operation as one step of loom |
//! | `shard_runtime` | the runtime of a shard, by a loop that sleeps until its doorbell rings: a lost wake-up is a deadlock |
//! | `scheduler` | the clock and the timers of the I/O scheduler, by ones that never advance |
//! | `log` | the logs and the storage around a journal, by logs that check each acknowledgement |
//!
//! The real `shard_runtime.rs` is confined to its thread, except for the doorbell and the pool that it holds.
//! Arguments select models by name; `LOOM_MAX_PREEMPTIONS` searches deeper.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![allow(clippy::print_stdout, reason = "it reports each model")]
#![allow(unreachable_pub, reason = "the included files belong to libraries")]

extern crate flume as real_flume;
extern crate futures_channel as real_futures_channel;

// The included files find the items of this module under these crates' names.
extern crate self as flume;
extern crate self as futures_channel;
extern crate self as futures_lite;
extern crate self as millrace_controller;
extern crate self as millrace_runtime;

// These need the standard `thread_local`, so they precede the macro.
#[allow(unused, reason = "the models use a part")]
#[path = "../../../base/runtime/src/affinity.rs"]
mod affinity;
#[allow(unused, reason = "the models use a part")]
#[path = "../../../../storage/src/scheduler/class.rs"]
mod io_class;
#[allow(unused, reason = "the models use a part")]
#[path = "../../../../storage/src/planted.rs"]
mod planted;

/// Loom runs all threads of a model on one thread of the system.
macro_rules! thread_local {
    (static $name:ident: $kind:ty = const $value:block;) => {
        loom::thread_local!(static $name: $kind = $value);
    };
}

#[path = "../../../../storage/src/disk/files/backlog.rs"]
mod backlog;
#[path = "../../../servers/kafka/src/fetch/change_list.rs"]
mod change_list;
#[allow(unused, reason = "the models use a part")]
#[path = "../../../../storage/src/journal/commit.rs"]
mod commit;
#[path = "../../../servers/kafka/src/produce/countdown.rs"]
mod countdown;
#[allow(unused, reason = "the models use a part")]
#[path = "../../../../storage/src/decoder.rs"]
mod decoder;
#[allow(unused, reason = "the models use a part")]
#[path = "../../../base/runtime/src/doorbell.rs"]
mod doorbell;
#[allow(unused, reason = "the models use a part")]
#[path = "../../../shard/src/pages/lent.rs"]
mod lent;
#[allow(unused, reason = "the models use a part")]
#[path = "../../../shard/src/pages/local_page.rs"]
mod local_page;
#[path = "../../../shard/src/shard/mailbox.rs"]
mod mailbox;
#[allow(unused, reason = "the models use a part")]
#[path = "../../../shard/src/shard/mesh.rs"]
mod mesh;
#[allow(unused, reason = "the models use a part")]
#[path = "../../../base/runtime/src/pool.rs"]
mod pool;
#[allow(unused, reason = "the models use a part")]
#[path = "../../../base/runtime/src/uring/task_waker.rs"]
mod task_waker;
#[allow(unused, reason = "the models use a part")]
#[path = "../../../../storage/src/watch.rs"]
mod watch;
#[allow(unused, reason = "the models use a part")]
#[path = "../../../shard/src/partition/journaling/writers.rs"]
mod writers;

mod channels;
mod journal;
mod log;
mod models;
mod scheduler;
mod shard_runtime;
mod sync;

use std::sync::atomic::{AtomicUsize, Ordering};

use channels::{Receiver, Sender, bounded, oneshot};
use doorbell::across;
use log as storage;
use loom::sync::atomic::AtomicU64;
use millrace_storage::disk;
use scheduler::{Sleep, now};
use sync::{Mutex, MutexGuard};

struct Shard;
struct Published;
type ExecutorId = loom::thread::ThreadId;

fn executor_id() -> ExecutorId {
    loom::thread::current().id()
}

/// Headers get no checksums, because no model tears a write.
mod footer {
    use crate::decoder::DecodeError;

    pub(crate) fn seal(bytes: &mut [u8], magic: u32, _: u32) {
        bytes[..4].copy_from_slice(&magic.to_le_bytes());
    }

    pub(crate) fn check_seal(bytes: &[u8], magic: u32, _: u32) -> Result<(), DecodeError> {
        let has_magic = bytes.starts_with(&magic.to_le_bytes());
        has_magic.then_some(()).ok_or(DecodeError::Magic)
    }
}

mod future {
    pub(crate) use crate::shard_runtime::run as block_on;
}

mod timer {
    pub(crate) async fn sleep(_: std::time::Duration) {
        loom::thread::yield_now();
    }
}

mod metrics {
    pub(crate) struct ShardMetrics;

    pub(crate) enum Counter {
        MeshMessages,
    }

    impl ShardMetrics {
        pub(crate) fn count(&self, _: Counter) {}
    }
}

const PREEMPTIONS: usize = 2;

fn main() {
    static RUNS: AtomicUsize = AtomicUsize::new(0);
    let filters = std::env::args().skip(1).filter(|it| !it.starts_with('-'));
    let filters: Vec<String> = filters.collect();
    for &(name, model) in models::ALL {
        if !filters.is_empty() && !filters.iter().any(|filter| name.contains(filter)) {
            continue;
        }
        println!("model {name}");
        let mut builder = loom::model::Builder::new();
        builder.preemption_bound.get_or_insert(PREEMPTIONS);
        builder.check(move || {
            RUNS.fetch_add(1, Ordering::Relaxed);
            sync::reset();
            // The stack of a model's first thread is too small for a debug build.
            sync::thread::spawn(model);
        });
        println!("    ok, {} interleavings", RUNS.swap(0, Ordering::Relaxed));
    }
}
