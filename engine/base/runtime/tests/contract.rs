//! Tests the contract of every runtime on real threads, sockets and files. With the `simulated`
//! feature, the tests that need none of these also run in virtual time.

#![allow(clippy::print_stdout, reason = "the test prints its runtime")]

use std::cell::{Cell, RefCell};
use std::net::UdpSocket;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_lite::future::{or, poll_once};
use millrace_runtime::{
    Access, Class, Handle, Kind, StartOptions, across, blocking, executor_id, is_over, now,
    quiesce, random, readable, sleep, spawn, stay_awake, take_stats, wake_batch, wall, writable,
    yield_to_all,
};

const MILLI: Duration = Duration::from_millis(1);
const KINDS: [Kind; 2] = [Kind::Uring, Kind::Portable];

/// Runs a shard on its own thread, once for each runtime, and on io_uring also with the naps of
/// kernels before 6.15.
fn run<F: Future<Output = ()> + 'static>(body: impl Fn() -> F + Clone + Send + 'static) {
    let on_this_kernel = KINDS.map(|kind| (kind, false));
    for (kind, is_old_kernel) in on_this_kernel.into_iter().chain([(Kind::Uring, true)]) {
        let name = format!("on {kind}, old kernel: {is_old_kernel}");
        let options = StartOptions {
            name,
            core: None,
            kind,
        };
        let body = body.clone();
        let running = millrace_runtime::start(&options, move || {
            if is_old_kernel {
                millrace_runtime::uring::nap_as_on_old_kernels();
            }
            body()
        });
        running.unwrap().join().unwrap();
    }
}

/// Like [`run`], but also in simulations. The body must not use sockets, files or other threads.
fn run_on_all_runtimes<F: Future<Output = ()> + 'static>(
    body: impl Fn() -> F + Clone + Send + 'static,
) {
    #[cfg(feature = "simulated")]
    simulate(&body);
    run(body);
}

#[cfg(feature = "simulated")]
fn simulate<F: Future<Output = ()> + 'static>(body: &impl Fn() -> F) {
    use millrace_runtime::simulated::{ProcessId, ShardId, World};
    for seed in 0..50 {
        let world = World::new(seed);
        let ended = world.start(ProcessId(1), ShardId(0), body());
        let day = Duration::from_secs(24 * 60 * 60);
        let has_ended = world.run_until(day, || ended.has_result());
        assert!(has_ended, "the test hangs with seed {seed}");
    }
}

#[test]
fn sockets_become_readable_after_any_idle_time() {
    run(|| async {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let to = socket.local_addr().unwrap();
        for pause in [0, 1, 3, 30, 150] {
            assert!(poll_once(readable(socket.as_raw_fd())).await.is_none());
            let sender = std::thread::spawn(move || {
                std::thread::sleep(pause * MILLI);
                let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
                sender.send_to(b"x", to).unwrap();
            });
            readable(socket.as_raw_fd()).await;
            assert_eq!(socket.recv(&mut [0; 8]).unwrap(), 1);
            sender.join().unwrap();
        }
    });
}

#[test]
fn read_and_write_waits_can_be_concurrent() {
    run(|| async {
        let (local, peer) = std::os::unix::net::UnixStream::pair().unwrap();
        local.set_nonblocking(true).unwrap();
        while std::io::Write::write(&mut &local, &[0; 4096]).is_ok() {}
        let descriptor = local.as_raw_fd();
        let order = Rc::<RefCell<Vec<&str>>>::default();
        let (reads, writes) = (Rc::clone(&order), Rc::clone(&order));
        let reader = spawn(Class::Foreground, async move {
            readable(descriptor).await;
            reads.borrow_mut().push("read");
        });
        let writer = spawn(Class::Foreground, async move {
            writable(descriptor).await;
            writes.borrow_mut().push("written");
        });
        yield_to_all().await;
        std::io::Write::write_all(&mut &peer, b"x").unwrap();
        reader.await;
        while std::io::Read::read(&mut &peer, &mut [0; 1 << 16]).unwrap() == 1 << 16 {}
        writer.await;
        assert_eq!(*order.borrow(), ["read", "written"]);
    });
}

/// A connection moves to another shard as a duplicate of its socket, so its old descriptor number
/// can be reused by another socket.
#[test]
fn a_reused_descriptor_refers_to_the_new_socket() {
    run(|| async {
        let leaving = UdpSocket::bind("127.0.0.1:0").unwrap();
        let to_leaving = leaving.local_addr().unwrap();
        let number = leaving.as_raw_fd();
        assert!(poll_once(readable(number)).await.is_none());
        let duplicate = leaving.try_clone().unwrap();
        let new = UdpSocket::bind("127.0.0.1:0").unwrap();
        // Close and reuse the descriptor atomically, because other tests open descriptors
        // concurrently.
        // SAFETY: both are open, and `leaving` continues to own its number.
        assert_eq!(unsafe { libc::dup2(new.as_raw_fd(), number) }, number);
        let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
        sender.send_to(b"for a closed socket", to_leaving).unwrap();
        let timeout = async {
            sleep(20 * MILLI).await;
            false
        };
        let readiness = async {
            readable(number).await;
            true
        };
        assert!(
            !or(readiness, timeout).await,
            "received the readiness event of another descriptor"
        );
        sender.send_to(b"x", new.local_addr().unwrap()).unwrap();
        readable(number).await;
        drop(duplicate);
    });
}

#[test]
fn descriptor_errors_appear_on_use() {
    run(|| async {
        readable(1_000_000).await;
        readable(-1).await;
        let file = std::fs::File::open("/proc/self/stat").unwrap();
        readable(file.as_raw_fd()).await;
    });
}

#[test]
fn timers_fire_in_order_and_never_early() {
    run_on_all_runtimes(|| async {
        let fired = Rc::<RefCell<Vec<u32>>>::default();
        let sleepers: Vec<_> = [140, 2, 0, 17, 9]
            .into_iter()
            .map(|millis| {
                let fired = Rc::clone(&fired);
                spawn(Class::Foreground, async move {
                    let started_at = now();
                    sleep(millis * MILLI).await;
                    assert!(now() - started_at >= millis * MILLI);
                    fired.borrow_mut().push(millis);
                })
            })
            .collect();
        for sleeper in sleepers {
            sleeper.await;
        }
        assert_eq!(fired.take(), [0, 2, 9, 17, 140]);
    });
}

#[test]
fn a_dropped_timer_wakes_no_task() {
    run_on_all_runtimes(|| async {
        or(sleep(Duration::from_secs(3600)), sleep(MILLI)).await;
        assert!(poll_once(sleep(Duration::MAX)).await.is_none());
    });
}

#[test]
fn wakeups_from_other_threads_arrive() {
    run(|| async {
        let (sender, receiver) = flume::bounded::<flume::Sender<u32>>(1);
        let responding = std::thread::spawn(move || {
            for (query, number) in receiver.into_iter().zip(0..) {
                std::thread::sleep(number % 3 * MILLI);
                query.send(number).unwrap();
            }
        });
        for number in 0..200 {
            let (response, response_receiver) = flume::bounded(1);
            sender.send(response).unwrap();
            assert_eq!(across(response_receiver.recv_async()).await, Ok(number));
        }
        drop(sender);
        responding.join().unwrap();
    });
}

#[test]
fn another_thread_can_wake_any_task_of_a_sleeping_shard() {
    async fn exchange() {
        for pause in [0, 1, 100] {
            let (send, message) = flume::bounded(1);
            let (confirm, confirmation) = flume::bounded(1);
            let other = std::thread::spawn(move || {
                std::thread::sleep(pause * MILLI);
                send.send(()).unwrap();
                // Shorter than the interval at which glommio's own wake-ups are checked.
                confirmation.recv_timeout(Duration::from_secs(40)).unwrap();
            });
            message.recv_async().await.unwrap();
            confirm.send(()).unwrap();
            other.join().unwrap();
        }
    }
    run(|| async {
        exchange().await;
        spawn(Class::Foreground, exchange()).await;
        spawn(Class::Background, exchange()).await;
    });
}

#[test]
fn another_thread_can_wake_a_parked_shard() {
    run(|| async {
        for pause in [0, 1, 30] {
            let work = blocking(move || std::thread::sleep(pause * MILLI));
            millrace_runtime::uring::on_glommio(work).await;
        }
    });
}

#[test]
fn shards_that_are_woken_together_all_run() {
    run(|| async {
        let (response, responses) = flume::unbounded();
        let others = [Kind::Uring, Kind::Uring, Kind::Uring, Kind::Portable].map(|kind| {
            let ((sender, receiver), response) = (flume::unbounded::<u32>(), response.clone());
            let options = StartOptions {
                name: "woken".to_owned(),
                core: None,
                kind,
            };
            let echo = async move || {
                while let Ok(number) = across(receiver.recv_async()).await {
                    response.send(number).unwrap();
                }
            };
            (sender, millrace_runtime::start(&options, echo).unwrap())
        });
        // After the long pauses the shards are asleep.
        for (pause, count) in [(0, 4), (1, 4), (150, 4), (150, 1), (150, 2)] {
            sleep(pause * MILLI).await;
            wake_batch(|| {
                others[..count]
                    .iter()
                    .for_each(|(sender, _)| sender.send(pause).unwrap())
            });
            for _ in 0..count {
                assert_eq!(across(responses.recv_async()).await, Ok(pause));
            }
        }
        for (sender, running) in others {
            drop(sender);
            running.join().unwrap();
        }
    });
}

#[test]
fn clocks_advance_and_random_numbers_differ() {
    run_on_all_runtimes(|| async {
        let (started_at, first) = (now(), wall());
        sleep(2 * MILLI).await;
        assert!(now() - started_at >= 2 * MILLI && is_over(started_at, 2 * MILLI));
        let year = Duration::from_secs(365 * 24 * 60 * 60);
        assert!(first > 50 * year && wall() < first + year);
        assert_ne!(random(), random());
    });
}

#[test]
fn a_time_slice_ends_while_its_worker_continues() {
    run_on_all_runtimes(|| async {
        for _ in 0..10 {
            let started_at = now();
            while !is_over(started_at, MILLI) {}
            yield_to_all().await;
        }
    });
}

#[test]
fn all_runnable_tasks_run_within_a_turn() {
    run_on_all_runtimes(|| async {
        let ran = Rc::<Cell<u32>>::default();
        for count in 1..20 {
            let others = Rc::clone(&ran);
            let other = async move { others.set(others.get() + 1) };
            spawn(Class::Foreground, other).detach();
            yield_to_all().await;
            assert_eq!(ran.get(), count);
        }
    });
}

#[test]
fn a_panic_in_a_blocking_job_propagates_to_the_awaiting_task() {
    run_on_all_runtimes(|| async {
        let mut work = Box::pin(blocking(|| panic!("intentional panic")));
        let polled = std::future::poll_fn(|cx| {
            let polled = std::panic::AssertUnwindSafe(|| work.as_mut().poll(cx));
            match std::panic::catch_unwind(polled) {
                Ok(polled) => polled.map(|()| false),
                Err(_) => Poll::Ready(true),
            }
        });
        assert!(polled.await, "the panic was not propagated");
    });
}

#[test]
fn a_busy_class_does_not_starve_other_classes() {
    run_on_all_runtimes(|| async {
        let others = Rc::<Cell<u32>>::default();
        let counter = Rc::clone(&others);
        let other = spawn(Class::Background, async move {
            for _ in 0..100 {
                counter.set(counter.get() + 1);
                yield_to_all().await;
            }
        });
        let mut turns = 0;
        while others.get() < 100 {
            yield_to_all().await;
            turns += 1;
            assert!(turns < 100_000, "the other class starves");
        }
        other.await;
    });
}

#[test]
fn a_task_that_wakes_itself_runs_again() {
    run_on_all_runtimes(|| async {
        let mut polls = 0;
        let task = std::future::poll_fn(move |cx| {
            polls += 1;
            cx.waker().wake_by_ref();
            match polls {
                100 => Poll::Ready(()),
                _ => Poll::Pending,
            }
        });
        spawn(Class::Foreground, task).await;
    });
}

/// Records that it was dropped, and on which thread.
struct DropFlag(Arc<AtomicBool>, std::thread::ThreadId);

impl Drop for DropFlag {
    fn drop(&mut self) {
        assert_eq!(std::thread::current().id(), self.1);
        self.0.store(true, Ordering::SeqCst);
    }
}

#[test]
fn a_dropped_task_is_cancelled_and_a_detached_task_continues() {
    run_on_all_runtimes(|| async {
        let is_dropped = Arc::<AtomicBool>::default();
        let dropped = DropFlag(Arc::clone(&is_dropped), std::thread::current().id());
        let ended = spawn(Class::Foreground, async move {
            sleep(MILLI).await;
            drop(dropped);
            panic!("intentional panic after the drop");
        });
        yield_to_all().await;
        drop::<millrace_runtime::Task<()>>(ended);
        let has_continued = Rc::<Cell<bool>>::default();
        let continued = Rc::clone(&has_continued);
        let detached = async move {
            sleep(MILLI).await;
            continued.set(true);
        };
        spawn(Class::Foreground, detached).detach();
        sleep(20 * MILLI).await;
        assert!(is_dropped.load(Ordering::SeqCst) && has_continued.get());
    });
}

#[test]
fn a_shard_without_io_uring_drops_its_tasks_when_it_ends() {
    let is_dropped = Arc::<AtomicBool>::default();
    let dropped = DropFlag(Arc::clone(&is_dropped), std::thread::current().id());
    let shard = async move {
        let pending_task = async move {
            let _dropped = dropped;
            std::future::pending::<()>().await;
        };
        spawn(Class::Background, pending_task).detach();
        yield_to_all().await;
    };
    millrace_runtime::run(Kind::Portable, shard).unwrap();
    assert!(is_dropped.load(Ordering::SeqCst));
}

/// A file without a name.
fn file() -> (Handle, PathBuf) {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let name = format!("millrace-runtime-{}-{number}", std::process::id());
    let path = std::env::temp_dir().join(name);
    let mut options = std::fs::File::options();
    let file = options.read(true).write(true).create_new(true).open(&path);
    std::fs::remove_file(&path).unwrap();
    (Handle::from(OwnedFd::from(file.unwrap())), path)
}

#[test]
fn files_are_written_synced_and_read_with_any_waiter() {
    run(|| async {
        let _ = take_stats();
        let (file, _) = file();
        // The call starts the write, and its future is never awaited.
        drop(millrace_runtime::write(&file, vec![1; 4096], 0));
        let written = millrace_runtime::write(&file, vec![2; 4096], 4096).await;
        assert_eq!(written.unwrap(), 4096);
        while millrace_runtime::read(&file, vec![0; 1], 0).await.1 != [1] {}
        millrace_runtime::sync(&file).await.unwrap();
        let _ = take_stats();
        let (read, bytes) = millrace_runtime::read(&file, vec![0; 16384], 0).await;
        assert_eq!(read.unwrap(), 8192);
        assert!(bytes[..4096].iter().all(|byte| *byte == 1));
        assert!(bytes[4096..8192].iter().all(|byte| *byte == 2));
        let stats = take_stats();
        assert_eq!((stats.reads, stats.read_bytes), (1, 16384));
    });
}

/// A pending operation keeps its file open, so the descriptor cannot be reused before it completes.
#[test]
fn an_abandoned_write_goes_to_its_own_file() {
    run(|| async {
        for _ in 0..50 {
            let (abandoned, _) = file();
            let number = abandoned.as_raw_fd();
            drop(millrace_runtime::write(&abandoned, vec![1; 1 << 20], 0));
            drop(abandoned);
            let (next, _) = file();
            let written = millrace_runtime::write(&next, vec![2; 4096], 0).await;
            assert_eq!(written.unwrap(), 4096);
            let (read, bytes) = millrace_runtime::read(&next, vec![0; 1 << 20], 0).await;
            assert_eq!(
                read.unwrap(),
                4096,
                "descriptor {number} referred to another file"
            );
            assert!(bytes[..4096].iter().all(|byte| *byte == 2));
        }
    });
}

#[test]
fn files_are_opened_as_requested_and_closed() {
    run(|| async {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let missing = millrace_runtime::open(&path, Access::default()).await;
        assert_eq!(missing.unwrap_err().kind(), std::io::ErrorKind::NotFound);
        let access = Access {
            write: true,
            create_new: true,
            ..Access::default()
        };
        let file = millrace_runtime::open(&path, access).await.unwrap();
        let reopened = millrace_runtime::open(&path, access).await;
        assert_eq!(
            reopened.unwrap_err().kind(),
            std::io::ErrorKind::AlreadyExists
        );
        millrace_runtime::allocate(&file, 1 << 20).await.unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().len(), 0);
        let directory_handle = millrace_runtime::open_directory(directory.path());
        millrace_runtime::sync_all(&directory_handle.await.unwrap())
            .await
            .unwrap();
        // The result of the open is abandoned.
        assert!(
            poll_once(millrace_runtime::open(&path, Access::default()))
                .await
                .is_none()
        );
        drop(file);
        while is_open(&path) {
            sleep(MILLI).await;
        }
    });
}

#[test]
fn files_dropped_at_shutdown_are_closed() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file");
    std::fs::write(&path, "x").unwrap();
    for kind in KINDS {
        let opened = path.clone();
        let options = StartOptions {
            name: "ends".to_owned(),
            core: None,
            kind,
        };
        let shard = move || async move {
            let file = millrace_runtime::open(&opened, Access::default()).await;
            drop(file.unwrap());
        };
        let running = millrace_runtime::start(&options, shard).unwrap();
        running.join().unwrap();
        // The kernel may close the file with a delay. A leaked file stays open.
        let polls = (0..10_000).take_while(|_| is_open(&path));
        let polls = polls.inspect(|_| std::thread::sleep(MILLI)).count();
        assert!(polls < 10_000, "the file was not closed on {kind}");
    }
}

/// Whether this process has the file open.
fn is_open(path: &std::path::Path) -> bool {
    let links = std::fs::read_dir("/proc/self/fd").unwrap();
    let mut targets = links.filter_map(|link| std::fs::read_link(link.unwrap().path()).ok());
    targets.any(|target| target == path)
}

#[test]
fn shutdown_waits_for_buffers_held_by_the_kernel() {
    struct Memory(Vec<u8>, Arc<AtomicBool>);
    impl AsRef<[u8]> for Memory {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    impl Drop for Memory {
        fn drop(&mut self) {
            self.1.store(true, Ordering::SeqCst);
        }
    }
    for kind in KINDS {
        let is_released = Arc::<AtomicBool>::default();
        let memory = Memory(vec![0; 1 << 20], Arc::clone(&is_released));
        let shard = move || async move {
            let (file, _) = file();
            drop(millrace_runtime::write(&file, memory, 0));
        };
        let options = StartOptions {
            name: "ends".to_owned(),
            core: None,
            kind,
        };
        let running = millrace_runtime::start(&options, shard).unwrap();
        running.join().unwrap();
        assert!(is_released.load(Ordering::SeqCst), "on {kind}");
    }
}

#[test]
fn blocking_jobs_run_off_the_shard_with_or_without_a_waiter() {
    run_on_all_runtimes(|| async {
        let shard = executor_id();
        let is_other_thread = blocking(move || executor_id() != shard).await;
        assert!(is_other_thread && executor_id() == shard);
        let done = Arc::<AtomicU32>::default();
        for _ in 0..20 {
            let done = Arc::clone(&done);
            let work = blocking(move || {
                std::thread::sleep(MILLI);
                done.fetch_add(1, Ordering::SeqCst);
            });
            assert!(poll_once(work).await.is_none());
        }
        quiesce().await;
        assert_eq!(done.load(Ordering::SeqCst), 20);
    });
}

#[test]
fn each_shard_on_a_thread_gets_a_new_runtime() {
    for kind in [KINDS, KINDS].concat() {
        let shard = async {
            stay_awake(MILLI);
            sleep(2 * MILLI).await;
        };
        millrace_runtime::run(kind, shard).unwrap();
    }
}

#[test]
fn waiters_may_exceed_one_event_batch() {
    run(|| async {
        let sockets: Vec<UdpSocket> = (0..400)
            .map(|_| UdpSocket::bind("127.0.0.1:0").unwrap())
            .collect();
        let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
        let waiting: Vec<_> = sockets
            .iter()
            .map(|socket| spawn(Class::Foreground, readable(socket.as_raw_fd())))
            .collect();
        yield_to_all().await;
        for socket in &sockets {
            sender.send_to(b"x", socket.local_addr().unwrap()).unwrap();
        }
        for readable in waiting {
            readable.await;
        }
    });
}

#[test]
fn an_idle_shard_sleeps() {
    run_on_all_runtimes(|| async {
        sleep(50 * MILLI).await;
        let _ = take_stats();
        sleep(200 * MILLI).await;
        let ran = take_stats().run_time;
        assert!(ran < 20 * MILLI, "the run time was {ran:?}");
    });
}

/// Expiring, cancelled and restarted timers and file opens must not delay a response.
#[test]
fn a_request_is_served_while_other_futures_are_pending() {
    for kind in KINDS {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let to = socket.local_addr().unwrap();
        let (end, ended) = flume::bounded::<()>(1);
        let options = StartOptions {
            name: "answers".to_owned(),
            core: None,
            kind,
        };
        let responding = millrace_runtime::start(&options, move || respond(socket, ended)).unwrap();
        let caller = UdpSocket::bind("127.0.0.1:0").unwrap();
        caller.connect(to).unwrap();
        let timeout = Some(Duration::from_secs(10));
        caller.set_read_timeout(timeout).unwrap();
        for query in 0..2_000_u64 {
            let pause = if query % 8 == 0 { 7_000 } else { 150 };
            std::thread::sleep(Duration::from_micros(query * 37 % pause));
            caller.send(&query.to_le_bytes()).unwrap();
            let mut response = [0; 8];
            caller.recv(&mut response).unwrap();
            assert_eq!(u64::from_le_bytes(response), query);
        }
        end.send(()).unwrap();
        responding.join().unwrap();
    }
}

async fn respond(socket: UdpSocket, ended: flume::Receiver<()>) {
    socket.set_nonblocking(true).unwrap();
    for micros in [700, 3_100, 11_000, 24_000] {
        let ticking = async move {
            loop {
                sleep(Duration::from_micros(micros)).await;
            }
        };
        spawn(Class::Foreground, ticking).detach();
    }
    let opening = async {
        loop {
            sleep(2 * MILLI).await;
            let path = std::path::Path::new("/proc/self/stat");
            drop(
                millrace_runtime::open(path, Access::default())
                    .await
                    .unwrap(),
            );
        }
    };
    spawn(Class::CatchUp, opening).detach();
    let responding = async {
        let mut query = [0; 8];
        loop {
            match socket.recv_from(&mut query) {
                Ok((_, from)) => drop(socket.send_to(&query, from).unwrap()),
                Err(_) => {
                    let timeout = sleep(Duration::from_secs(30));
                    or(readable(socket.as_raw_fd()), timeout).await;
                }
            }
        }
    };
    let ended = async {
        let _ = across(ended.recv_async()).await;
    };
    or(responding, ended).await;
}

#[test]
fn a_file_is_closed_when_a_shard_drops_the_last_reference() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_owned();
    for kind in KINDS.into_iter().cycle().take(40) {
        let options = StartOptions {
            name: format!("on {kind}"),
            core: None,
            kind,
        };
        let locked = path.clone();
        let shard = millrace_runtime::start(&options, async move || {
            let file = millrace_runtime::open_directory(&locked).await.unwrap();
            // SAFETY: a system call with plain numbers.
            assert_eq!(unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_EX) }, 0);
        });
        shard.unwrap().join().unwrap();
        let other = std::fs::File::open(&path).unwrap();
        let mut attempts = 0..10_000;
        while other.try_lock().is_err() {
            assert!(
                attempts.next().is_some(),
                "the file was not closed on {kind}"
            );
            std::thread::sleep(MILLI);
        }
    }
}
