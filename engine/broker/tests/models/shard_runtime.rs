//! A shard as the doorbell and the pool see it. Like a shard whose ring naps, it notices a wake-up only when its doorbell rings.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};

use loom::sync::atomic::AtomicBool;

use crate::doorbell::Doorbell;
use crate::pool::{Job, Pool};
use crate::sync::wait_readable;
use crate::task_waker::ReadyTasks;

pub(crate) struct Home {
    pool: Pool,
}

loom::thread_local!(static CURRENT: RefCell<Option<Rc<Home>>> = RefCell::default());

pub(crate) fn current() -> Rc<Home> {
    CURRENT.with(|current| current.borrow().clone()).unwrap()
}

pub(crate) fn application_doorbell() -> Option<Weak<Doorbell>> {
    None
}

pub(crate) fn signal(doorbell: Arc<Doorbell>) {
    doorbell.signal();
}

impl Home {
    pub(crate) fn run_blocking(&self, job: Job) {
        self.pool.run(job);
    }

    pub(crate) fn scale_threads(&self, factor: usize) {
        self.pool.set_limit(factor);
    }

    pub(crate) fn is_blocking_pool_idle(&self) -> bool {
        self.pool.is_idle()
    }
}

/// Sleeps until the doorbell has rung, as both runtimes do.
pub(crate) fn wait_for_doorbell(doorbell: &Doorbell) {
    while !doorbell.take_rung() {
        doorbell.sleep_unless_rung(|| {
            wait_readable(doorbell.descriptor());
            doorbell.drain();
        });
    }
}

struct IsWoken(AtomicBool, crate::ExecutorId);

impl Wake for IsWoken {
    fn wake(self: Arc<Self>) {
        assert_eq!(
            self.1,
            crate::executor_id(),
            "only its own shard wakes a task"
        );
        self.0.swap(true, Ordering::Release);
    }
}

/// Runs `future` as the only task of a shard.
pub(crate) fn run<F: Future>(future: F) -> F::Output {
    let doorbell = Arc::new(Doorbell::new().unwrap());
    let home = Home { pool: Pool::new(1) };
    CURRENT.with(|current| current.replace(Some(Rc::new(home))));
    let is_woken = Arc::new(IsWoken(AtomicBool::new(false), crate::executor_id()));
    let waker = Waker::from(Arc::clone(&is_woken));
    let (ready, future) = (ReadyTasks::new(&doorbell), pin!(future));
    let mut future = pin!(ready.track(future));
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            drop(CURRENT.with(RefCell::take));
            return output;
        }
        while !is_woken.0.swap(false, Ordering::Acquire) {
            assert!(ready.is_empty(), "a ready task is scheduled");
            wait_for_doorbell(&doorbell);
            doorbell.wake_posted(&mut Vec::new());
        }
    }
}
