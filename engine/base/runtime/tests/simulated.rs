//! Tests virtual time and determinism.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use millrace_runtime::simulated::{FaultPointHit, Overload, ProcessId, ShardId, World};
use millrace_runtime::{
    Access, Class, ExecutorId, Kind, across, blocking, executor_id, fault_point, is_over, kind,
    now, random, readable, sleep, spawn, wall, yield_to_all,
};

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const FIRST: ProcessId = ProcessId(1);
const SECOND_PROCESS: ProcessId = ProcessId(2);
const SHARD: ShardId = ShardId(0);

/// The order in which tasks acted.
type Log = Rc<RefCell<Vec<u32>>>;

/// Exercises everything that the seed determines.
async fn work(name: u32, log: Log, to: flume::Sender<u32>, from: flume::Receiver<u32>) {
    for round in 0..20 {
        let pause = Duration::from_micros(random() % 3_000);
        let (to, log) = (to.clone(), Rc::clone(&log));
        let task = spawn(Class::CatchUp, async move {
            sleep(pause).await;
            to.send(name + round).unwrap();
        });
        let reported = across(from.recv_async()).await.unwrap();
        log.borrow_mut().push(reported);
        task.await;
        let started_at = now();
        while !is_over(started_at, MILLI) {}
        yield_to_all().await;
        let done = blocking(move || name).await;
        log.borrow_mut().push(done);
    }
}

/// Returns the trace and event order of three communicating processes with two shards each.
fn history(seed: u64) -> (u64, Vec<u32>) {
    let (world, log) = (World::new(seed), Log::default());
    let (to, from) = flume::unbounded();
    let workers = (0..6).map(|worker| {
        let (process, shard) = (ProcessId(worker / 2), ShardId(worker % 2));
        let work = work(worker * 100, Rc::clone(&log), to.clone(), from.clone());
        world.start(process, shard, work)
    });
    let workers: Vec<_> = workers.collect();
    let have_ended = || workers.iter().all(|worker| worker.has_result());
    assert!(world.run_until(60 * SECOND, have_ended));
    (world.trace(), log.take())
}

#[test]
fn the_same_seed_gives_the_same_trace_and_another_seed_another_one() {
    let mut traces = Vec::new();
    for seed in 0..20 {
        let first_run = history(seed);
        assert_eq!(first_run, history(seed), "seed {seed}");
        traces.push(first_run.0);
    }
    traces.sort_unstable();
    traces.dedup();
    assert_eq!(traces.len(), 20);
}

#[test]
#[should_panic(expected = "livelock: ")]
fn a_zero_time_loop_is_detected() {
    let world = World::new(1);
    world.start(FIRST, SHARD, async {
        std::future::poll_fn(|cx| {
            cx.waker().wake_by_ref();
            Poll::<()>::Pending
        })
        .await;
    });
    world.run_for(SECOND);
}

#[test]
#[should_panic(expected = "a busy loop is waiting for the clock")]
fn a_clock_polling_loop_is_detected() {
    let world = World::new(1);
    world.start(FIRST, SHARD, async {
        let started_at = now();
        while now() < started_at + MILLI {}
    });
    world.run_for(SECOND);
}

#[test]
fn messages_of_two_shards_come_in_either_order() {
    let first_of = |seed| {
        let (world, log) = (World::new(seed), Log::default());
        for shard in 0..2 {
            let log = Rc::clone(&log);
            let task = async move { log.borrow_mut().push(shard) };
            world.start(FIRST, ShardId(shard), task);
        }
        world.run_for(MILLI);
        log.take()[0]
    };
    let firsts: Vec<u32> = (0..50).map(first_of).collect();
    assert!(firsts.contains(&0) && firsts.contains(&1));
}

#[test]
fn time_advances_only_when_no_task_is_runnable() {
    let world = World::new(1);
    let turns = world.start(FIRST, SHARD, async {
        let started_at = now();
        for _ in 0..1000 {
            yield_to_all().await;
        }
        now() - started_at
    });
    world.run_for(SECOND);
    assert_eq!(turns.take(), Some(Duration::ZERO));
    assert_eq!(world.age(), SECOND);
}

#[test]
fn an_overloaded_process_delays_tasks_but_runs_all() {
    let world = World::new(1);
    let (one_in, max_delay) = (4, SECOND);
    world.overload(FIRST, Some(Overload { one_in, max_delay }));
    let start = |process| -> Vec<_> {
        let tasks = (0..100).map(|_| world.start(process, SHARD, async {}));
        tasks.collect()
    };
    let (overloaded, others) = (start(FIRST), start(SECOND_PROCESS));
    world.run_for(Duration::ZERO);
    let delayed = overloaded.iter().filter(|task| !task.has_result()).count();
    assert!((10..50).contains(&delayed), "{delayed} are late");
    assert!(others.iter().all(|task| task.has_result()));
    world.run_for(max_delay);
    assert!(overloaded.iter().all(|task| task.has_result()));
}

#[test]
fn a_fault_point_delays_only_where_it_is_set_and_is_reported() {
    let world = World::new(1);
    world.set_fault_point("here", Some(SECOND));
    let first = world.start(FIRST, SHARD, fault_point("here"));
    let second = world.start(SECOND_PROCESS, SHARD, fault_point("there"));
    assert!(world.run_until(SECOND, || world.has_fault_point_hit()));
    assert!(second.has_result() && !first.has_result());
    let (process, name) = (FIRST, "here");
    assert_eq!(
        world.take_fault_point_hit(),
        Some(FaultPointHit { process, name })
    );
    assert_eq!(world.take_fault_point_hit(), None);
    world.run_for(2 * SECOND);
    assert!(first.has_result());
}

#[test]
fn each_process_has_clocks_of_its_own() {
    let world = World::new(1);
    let clocks = || async {
        let (started_at, first) = (now(), wall());
        sleep(1000 * SECOND).await;
        (now() - started_at, wall() - first)
    };
    let outcomes = [FIRST, SECOND_PROCESS].map(|process| world.start(process, SHARD, clocks()));
    world.run_for(2000 * SECOND);
    let outcomes = outcomes.map(|outcome| outcome.take().unwrap());
    assert!(outcomes.iter().all(|(slept, _)| *slept >= 1000 * SECOND));
    assert_ne!(outcomes[0].1, outcomes[1].1, "their rates are the same");
    world.set_wall(FIRST, SECOND);
    let wall_times =
        [FIRST, SECOND_PROCESS].map(|process| world.start(process, SHARD, async { wall() }));
    world.run_for(SECOND);
    let [first, second] = wall_times.map(|outcome| outcome.take().unwrap());
    assert!(first == SECOND && second > 1_000_000 * SECOND);
}

/// Records where it is dropped.
struct DropRecorder(Rc<Cell<Option<ExecutorId>>>);

impl Drop for DropRecorder {
    fn drop(&mut self) {
        self.0.set(Some(executor_id()));
    }
}

#[test]
fn a_killed_process_drops_its_tasks_and_stops() {
    for seed in 0..50 {
        let world = World::new(seed);
        let dropped = Rc::<Cell<Option<ExecutorId>>>::default();
        let recorder = DropRecorder(Rc::clone(&dropped));
        let first_run = world.start(FIRST, SHARD, async move {
            let pending_task = async move {
                let _recorder = recorder;
                std::future::pending::<()>().await;
            };
            spawn(Class::Background, pending_task).detach();
            executor_id()
        });
        let done = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
        let activity = std::sync::Arc::clone(&done);
        world.start(FIRST, ShardId(1), async move {
            blocking(move || activity.store(true, std::sync::atomic::Ordering::SeqCst)).await;
        });
        let other = world.start(SECOND_PROCESS, SHARD, sleep_for(SECOND));
        assert!(world.run_until(SECOND, || first_run.has_result()));
        world.kill(FIRST);
        let first_run = first_run.take();
        assert!(first_run.is_some() && dropped.get() == first_run);
        let restarted = world.start(FIRST, SHARD, async { executor_id() });
        world.run_for(2 * SECOND);
        assert!(other.has_result(), "the other process keeps running");
        assert_ne!(
            restarted.take(),
            first_run,
            "a restarted process has a new executor ID"
        );
        assert!(!done.load(std::sync::atomic::Ordering::SeqCst));
    }
}

async fn sleep_for(time: Duration) {
    sleep(time).await;
}

#[test]
#[should_panic(expected = "another thread woke a simulated task")]
fn a_wakeup_from_a_foreign_thread_is_detected() {
    let world = World::new(1);
    let (to, from) = flume::bounded::<()>(1);
    world.start(FIRST, SHARD, async move { from.recv_async().await });
    world.run_for(MILLI);
    std::thread::spawn(move || to.send(()).unwrap())
        .join()
        .unwrap();
    world.run_for(MILLI);
}

#[test]
#[should_panic(expected = "no sockets and no files")]
fn real_sockets_are_unavailable() {
    let world = World::new(1);
    world.start(FIRST, SHARD, async { readable(0).await });
    world.run_for(MILLI);
}

#[test]
#[should_panic(expected = "no sockets and no files")]
fn real_files_are_unavailable() {
    let world = World::new(1);
    world.start(FIRST, SHARD, async {
        let path = std::path::Path::new("/proc/self/stat");
        millrace_runtime::open(path, Access::default()).await
    });
    world.run_for(MILLI);
}

#[test]
fn only_a_world_starts_a_simulated_shard() {
    let rejected = millrace_runtime::run(Kind::Simulated, async {});
    assert_eq!(
        rejected.unwrap_err().kind(),
        std::io::ErrorKind::Unsupported
    );
    let world = World::new(1);
    let runtime_kind = world.start(FIRST, SHARD, async { kind() });
    world.run_for(MILLI);
    assert_eq!(runtime_kind.take(), Some(Kind::Simulated));
}
