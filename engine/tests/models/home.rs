//! A shard as the bell and the pool see it. Like a shard whose ring naps, it notices a wake-up only when its bell rings.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Wake, Waker};

use loom::sync::atomic::AtomicBool;

use crate::bell::Bell;
use crate::pool::{Job, Pool};
use crate::sync::wait_readable;

pub(crate) struct Home {
    pub(crate) backend: Backend,
    pub(crate) bell: Arc<Bell>,
    pool: Pool,
}

pub(crate) enum Backend {
    Uring(()),
}

loom::thread_local!(static CURRENT: RefCell<Option<Rc<Home>>> = RefCell::default());

pub(crate) fn existing() -> Option<Rc<Home>> {
    CURRENT.with(|current| current.borrow().clone())
}

pub(crate) fn current() -> Rc<Home> {
    existing().unwrap()
}

impl Home {
    pub(crate) fn run_beside(&self, job: Job) {
        self.pool.run(job);
    }

    pub(crate) fn is_idle_beside(&self) -> bool {
        self.pool.is_idle()
    }
}

/// Sleeps until the bell has rung, as both runtimes do.
pub(crate) fn await_ring(bell: &Bell) {
    while !bell.take_rung() {
        bell.heed(|| {
            wait_readable(bell.descriptor());
            bell.silence();
        });
    }
}

struct IsWoken(AtomicBool);

impl Wake for IsWoken {
    fn wake(self: Arc<Self>) {
        self.0.swap(true, Ordering::Release);
    }
}

/// Runs `future` as the only task of a shard.
pub(crate) fn run<F: Future>(future: F) -> F::Output {
    let bell = Arc::new(Bell::new().unwrap());
    let home = Home {
        backend: Backend::Uring(()),
        bell: Arc::clone(&bell),
        pool: Pool::new(1),
    };
    CURRENT.with(|current| current.replace(Some(Rc::new(home))));
    let is_woken = Arc::new(IsWoken(AtomicBool::new(false)));
    let waker = Waker::from(Arc::clone(&is_woken));
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            drop(CURRENT.with(RefCell::take));
            return output;
        }
        await_ring(&bell);
        while !is_woken.0.swap(false, Ordering::Acquire) {
            await_ring(&bell);
        }
    }
}
