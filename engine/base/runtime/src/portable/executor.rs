//! The event loop of a shard on epoll.

use std::cell::RefCell;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use async_task::Runnable;
use slab::Slab;

use super::epoll::Epoll;
use super::queues::Queues;
use crate::doorbell::{Doorbell, current_thread_id};
use crate::shard_runtime::{self, Backend, ShardRuntime};
use crate::spin::SpinState;
use crate::task::Class;

pub(crate) type Task<T> = async_task::Task<T>;

/// How long tasks run before the shard checks sockets, timers and cross-thread wake-ups.
const TIME_SLICE: Duration = Duration::from_millis(1);

/// Maximum task polls between two such checks.
const MAX_POLLS: usize = 64;

thread_local! {
    static TASKS: RefCell<Option<Rc<Tasks>>> = const { RefCell::new(None) };
}

/// The tasks of a shard.
struct Tasks {
    queues: RefCell<Queues>,
    /// A waker for each live task, used to drop the tasks at shutdown.
    alive: RefCell<Slab<Waker>>,
    woken: Arc<WokenTasks>,
}

/// Tasks that other threads have woken.
struct WokenTasks {
    thread_id: usize,
    tasks: Mutex<Vec<(Class, Runnable)>>,
    doorbell: Arc<Doorbell>,
}

impl WokenTasks {
    /// Schedules a task to run.
    fn schedule(&self, class: Class, task: Runnable) {
        if current_thread_id() == self.thread_id {
            let tasks = TASKS.with_borrow(|tasks| tasks.as_ref().map(Rc::clone));
            if let Some(tasks) = tasks {
                return tasks.queues.borrow_mut().push(class, task);
            }
        }
        self.push(class, task);
        self.doorbell.ring();
    }

    fn push(&self, class: Class, task: Runnable) {
        let mut tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        tasks.push((class, task));
    }

    fn take(&self) -> Vec<(Class, Runnable)> {
        let mut tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut tasks)
    }
}

/// Starts a task on this shard.
pub(crate) fn spawn<T: 'static>(class: Class, task: impl Future<Output = T> + 'static) -> Task<T> {
    let tasks = TASKS.with_borrow(|tasks| tasks.as_ref().map(Rc::clone));
    let tasks = tasks.expect("tasks are spawned only on a running shard");
    let mut alive = tasks.alive.borrow_mut();
    let entry = alive.vacant_entry();
    let guard = TaskGuard(Rc::clone(&tasks), entry.key());
    let task = async move {
        let _guard = guard;
        task.await
    };
    let woken = Arc::clone(&tasks.woken);
    let schedule = move |task: Runnable| woken.schedule(class, task);
    let (runnable, task) = async_task::spawn_local(task, schedule);
    entry.insert(runnable.waker());
    drop(alive);
    runnable.schedule();
    task
}

/// Removes a task from `alive` when the task is dropped.
struct TaskGuard(Rc<Tasks>, usize);

impl Drop for TaskGuard {
    fn drop(&mut self) {
        let waker = self.0.alive.borrow_mut().try_remove(self.1);
        drop(waker);
    }
}

impl Tasks {
    fn new(doorbell: &Arc<Doorbell>) -> Rc<Self> {
        Rc::new(Self {
            queues: RefCell::default(),
            alive: RefCell::default(),
            woken: Arc::new(WokenTasks {
                thread_id: current_thread_id(),
                tasks: Mutex::default(),
                doorbell: Arc::clone(doorbell),
            }),
        })
    }

    /// Runs tasks for one time slice, or until none is ready.
    fn run(&self, runtime: &ShardRuntime) {
        let mut last = Instant::now();
        let (until, mut run_time) = (last + TIME_SLICE, Duration::ZERO);
        for _ in 0..MAX_POLLS {
            let next = self.queues.borrow_mut().pop();
            let Some((class, task)) = next else { break };
            task.run();
            let now = Instant::now();
            let elapsed = now - last;
            self.queues.borrow_mut().charge(class, elapsed);
            (last, run_time) = (now, run_time + elapsed);
            if now >= until {
                break;
            }
        }
        runtime.count(|stats| stats.run_time += run_time);
    }

    fn take_woken(&self) {
        let woken = self.woken.take();
        let mut queues = self.queues.borrow_mut();
        for (class, task) in woken {
            queues.push(class, task);
        }
    }

    /// Drops all tasks, including waiting ones.
    fn drop_all(&self) {
        loop {
            let alive = self.alive.borrow();
            let wakers: Vec<Waker> = alive.iter().map(|(_, waker)| waker.clone()).collect();
            drop(alive);
            let has_tasks = !wakers.is_empty();
            // Waking puts every task in a queue, and dropping the queues drops the tasks.
            wakers.into_iter().for_each(Waker::wake);
            self.take_woken();
            let queues = self.queues.take();
            if !has_tasks && queues.is_empty() {
                return;
            }
            drop(queues);
        }
    }
}

/// Drops all tasks when the loop exits, also on a panic.
struct ShutdownGuard(Rc<Tasks>);

impl Drop for ShutdownGuard {
    fn drop(&mut self) {
        self.0.drop_all();
        let last = TASKS.take();
        drop(last);
    }
}

/// The waker of the shard's main future.
struct MainWaker {
    is_woken: AtomicBool,
    thread_id: usize,
    doorbell: Arc<Doorbell>,
}

impl Wake for MainWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        if current_thread_id() != self.thread_id {
            self.doorbell.ring();
        }
    }
}

/// Runs `future` and the tasks that it spawns on this thread, until `future` completes.
pub(crate) fn run<F: Future>(future: F) -> io::Result<F::Output> {
    let runtime = ShardRuntime::new(|doorbell| Ok(Backend::Portable(Epoll::new(doorbell)?)))?;
    let runtime = Rc::new(runtime);
    let _installed = shard_runtime::install(&runtime);
    let tasks = Tasks::new(&runtime.doorbell);
    TASKS.set(Some(Rc::clone(&tasks)));
    let _shutdown = ShutdownGuard(Rc::clone(&tasks));
    let main = Arc::new(MainWaker {
        is_woken: AtomicBool::new(true),
        thread_id: current_thread_id(),
        doorbell: Arc::clone(&runtime.doorbell),
    });
    let waker = Waker::from(Arc::clone(&main));
    let mut cx = Context::from_waker(&waker);
    let mut future = pin!(future);
    let mut spin_state = SpinState::default();
    loop {
        if main.is_woken.swap(false, Ordering::SeqCst)
            && let Poll::Ready(outcome) = future.as_mut().poll(&mut cx)
        {
            return Ok(outcome);
        }
        tasks.run(&runtime);
        let can_run = main.is_woken.load(Ordering::SeqCst) || !tasks.queues.borrow().is_empty();
        poll_events(&runtime, &tasks, &mut spin_state, can_run);
    }
}

/// Wakes the tasks whose events have occurred. Unless `can_run`, first sleeps until there is an
/// event.
fn poll_events(runtime: &ShardRuntime, tasks: &Tasks, spin_state: &mut SpinState, can_run: bool) {
    let Backend::Portable(epoll) = &runtime.backend else {
        unreachable!("this event loop uses epoll");
    };
    if can_run || runtime.is_turn_awaited() || epoll.has_completions() {
        epoll.wait(&runtime.doorbell, Some(Duration::ZERO));
    } else {
        wait(runtime, epoll, spin_state);
    }
    if runtime.doorbell.take_rung() {
        tasks.take_woken();
        epoll.collect_files();
    }
    let is_turn_over = tasks.queues.borrow_mut().end_turn();
    let mut completions = epoll.take_completions();
    runtime.wake(Instant::now(), is_turn_over, completions.drain(..));
    epoll.recycle_completions(completions);
}

/// Waits for sockets, files, timers and other threads while no task is ready.
fn wait(runtime: &ShardRuntime, epoll: &Epoll, spin_state: &mut SpinState) {
    let now = Instant::now();
    let next = runtime.timers().next();
    match runtime.awake_until(now) {
        Some(awake_until) if spin_state.may_spin(now) => {
            let until = next.map_or(awake_until, |next| next.min(awake_until));
            let has_events = || {
                epoll.wait(&runtime.doorbell, Some(Duration::ZERO)) || runtime.doorbell.is_rung()
            };
            spin_state.spin(now, until, has_events);
        }
        _ => {
            let timeout = next.map(|next| next.saturating_duration_since(now));
            runtime.doorbell.sleep_unless_rung(|| {
                epoll.wait(&runtime.doorbell, timeout);
            });
        }
    }
    runtime.count(|stats| stats.wait_time += now.elapsed());
}

/// Runs a shard on its own thread, pinned to `core` if given.
pub(crate) fn start<F>(
    name: &str,
    core: Option<usize>,
    shard: impl FnOnce() -> F + Send + 'static,
) -> io::Result<JoinHandle<io::Result<F::Output>>>
where
    F: Future + 'static,
    F::Output: Send + 'static,
{
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread.spawn(move || {
        if let Some(core) = core {
            // A sandbox may deny this, and the shard also works unpinned.
            let _ = crate::affinity::restrict(&[core]);
        }
        run(async move { shard().await })
    })
}
