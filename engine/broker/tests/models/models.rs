//! The loom models. A model fails if an assertion fails or a thread sleeps forever.

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Relaxed};
use std::task::Poll;
use std::time::{Duration, Instant};

use loom::sync::atomic::{AtomicBool, AtomicUsize};
use loom::sync::mpsc;
use millrace_model::{Offset, ShardId};

use crate::backlog::{Backlogs, Limits};
use crate::change_list::{ChangeList, Inspected};
use crate::commit::GroupCommit;
use crate::countdown::Countdown;
use crate::doorbell::Doorbell;
use crate::io_class::IoClass;
use crate::journal::Scenario;
use crate::lent::{Lender, ReturningChunks};
use crate::local_page::share;
use crate::mailbox::{Mailbox, Outbox};
use crate::mesh::{Mesh, Message, Reply, mesh, reply};
use crate::metrics::ShardMetrics;
use crate::pool::{Pool, blocking};
use crate::shard_runtime::{run, wait_for_doorbell};
use crate::sync::TIMEOUTS;
use crate::sync::thread::spawn;
use crate::writers::DirectWriters;
use crate::{Mutex, Receiver, Shard, across, scheduler};

macro_rules! named {
    ($($model:ident,)*) => { &[$((stringify!($model), $model)),*] };
}

pub(crate) const ALL: &[(&str, fn())] = named![
    doorbell_publishes_each_of_two_writes,
    journal_writes_the_runs_of_each_shard,
    journal_reports_a_writer_that_ends,
    journal_keeps_the_order_of_staged_runs,
    journal_stages_again_when_the_room_is_taken,
    journal_wakes_the_log_that_loses_the_last_room,
    journal_places_no_staged_run_while_it_carries,
    backlog_loses_no_file_to_a_thread_that_ends,
    backlog_of_a_hung_disk_does_not_affect_another,
    direct_writers_report_only_consistent_busy_times,
    scheduler_passes_its_window_on_after_completions_and_cancellations,
    pool_runs_jobs_concurrently,
    pool_loses_no_job_to_a_thread_that_times_out,
    pool_finishes_its_jobs_when_dropped,
    pool_is_idle_only_after_the_job,
    pool_wakes_the_shard_after_a_cancelled_job,
    mesh_responds_after_a_cancelled_request,
    mesh_reports_a_shard_that_ends,
    mailbox_keeps_order_and_loses_no_wake_up,
    mailbox_signals_items_of_another_mailbox,
    countdown_ends_once_and_returns_each_result_once,
    change_list_loses_no_change_to_a_cancelled_wait,
    lent_page_is_dropped_by_its_owner_after_the_last_read,
    lent_page_is_never_dropped_remotely_when_its_shard_ends,
];

/// Polls a future once and drops it.
async fn cancel(future: impl Future) {
    let mut future = pin!(future);
    let _ = poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx))).await;
}

fn doorbell_publishes_each_of_two_writes() {
    let (doorbell, value) = (
        Arc::new(Doorbell::new().unwrap()),
        Arc::new(AtomicUsize::new(0)),
    );
    let (remote_doorbell, remote_value) = (Arc::clone(&doorbell), Arc::clone(&value));
    spawn(move || {
        for next in 1..=2 {
            remote_value.store(next, Relaxed);
            remote_doorbell.ring();
        }
    });
    wait_for_doorbell(&doorbell);
    while value.load(Relaxed) < 2 {
        wait_for_doorbell(&doorbell);
    }
}

/// A write that is queued just after the writer has found the queue empty must not be left there.
fn journal_writes_the_runs_of_each_shard() {
    let shared = Arc::new((GroupCommit::default(), AtomicUsize::new(0)));
    for _ in 0..2 {
        let shared = Arc::clone(&shared);
        spawn(move || run(commit_one_write(&shared.0, &shared.1)));
    }
}

async fn commit_one_write(commit: &GroupCommit, queued: &AtomicUsize) {
    let serial = queued.fetch_add(1, AcqRel) as u64 + 1;
    while commit.progress().durable < serial {
        match commit.try_turn() {
            Ok(turn) => {
                for next in commit.progress().durable + 1..=queued.load(Relaxed) as u64 {
                    assert_eq!(commit.progress().durable + 1, next, "two writers");
                    turn.mark_durable(next);
                }
                turn.end();
            }
            Err(seen) => {
                cancel(across(commit.wait(seen, serial))).await;
                across(commit.wait(seen, serial)).await;
            }
        }
    }
}

fn journal_reports_a_writer_that_ends() {
    let commit = Arc::new(GroupCommit::default());
    let (turn, remote_commit) = (commit.try_turn().unwrap(), Arc::clone(&commit));
    spawn(move || {
        assert!(run(across(remote_commit.turn())).is_none());
        assert_eq!(remote_commit.progress().durable, 1);
    });
    turn.mark_durable(1);
}

fn journal_keeps_the_order_of_staged_runs() {
    let scenario = Scenario::new();
    assert_eq!(scenario.race([&[64, 128], &[192]]), 0);
}

/// One block of the chunk is left. Each run may find it taken, or the chunk ended by the other.
fn journal_stages_again_when_the_room_is_taken() {
    let scenario = Scenario::new();
    scenario.fill(4);
    assert_eq!(scenario.race([&[3072], &[6144]]), 0);
}

/// The last chunk reserves four blocks for carrying the first, which leaves room for one run.
fn journal_wakes_the_log_that_loses_the_last_room() {
    let mut scenario = Scenario::new();
    scenario.submits_first = true;
    for blocks in [4, 5] {
        scenario.fill(blocks);
    }
    assert_eq!(scenario.race([&[3072], &[3072]]), 1);
}

/// The small run fits at once, and the large one only after the stuck run has been carried.
fn journal_places_no_staged_run_while_it_carries() {
    let mut scenario = Scenario::new();
    scenario.submits_first = true;
    scenario.fill(1).mark_stuck();
    scenario.fill(5).mark_flushed(Offset(1));
    assert_eq!(scenario.race([&[64], &[18432]]), 0);
}

/// A deleted file, which reports on closing whether its device's thread has freed it.
struct DeletedFile {
    is_freed: bool,
    on_close: Box<dyn Fn(bool) + Send>,
}

impl Drop for DeletedFile {
    fn drop(&mut self) {
        (self.on_close)(self.is_freed);
    }
}

/// Adds a file of one byte. The device's thread postpones its first file, as for a reader.
fn delete(
    backlogs: &Arc<Backlogs<DeletedFile>>,
    device: u64,
    used_descriptors: u64,
    on_close: impl Fn(bool) + Send + 'static,
) {
    let limits = Limits {
        bytes: 3,
        descriptors: 64,
        used_descriptors,
    };
    let (shared_backlogs, mut has_reader) = (Arc::clone(backlogs), true);
    let file = DeletedFile {
        is_freed: false,
        on_close: Box::new(on_close),
    };
    backlogs.add(device, file, 1, limits, || {
        let free = move |mut file: DeletedFile| {
            file.is_freed = !std::mem::take(&mut has_reader);
            (!file.is_freed).then_some(file)
        };
        spawn(move || shared_backlogs.drain(device, free));
        true
    });
}

fn backlog_loses_no_file_to_a_thread_that_ends() {
    let (backlogs, (closed, is_freed)) = (Arc::new(Backlogs::new()), mpsc::channel());
    for closed in [closed.clone(), closed] {
        delete(&backlogs, 0, 0, move |it| closed.send(it).unwrap());
    }
    (0..2).for_each(|_| assert!(is_freed.recv().unwrap()));
}

/// The hung disk has used up its limits, and its files take the process above half of its descriptors.
fn backlog_of_a_hung_disk_does_not_affect_another() {
    let (backlogs, disk) = (Arc::new(Backlogs::new()), Arc::new(Mutex::new(())));
    let (disk_guard, (closed, is_freed)) = (disk.lock(), mpsc::channel());
    for used in 31..33 {
        let disk = Arc::clone(&disk);
        delete(&backlogs, 0, used, move |_| drop(disk.lock()));
    }
    // The caller closes a file beyond the limits, without the lock.
    let shared_backlogs = Arc::clone(&backlogs);
    delete(&backlogs, 0, 0, move |_| {
        assert_eq!(shared_backlogs.bytes(0), 2)
    });
    delete(&backlogs, 1, 34, move |it| closed.send(it).unwrap());
    assert!(is_freed.recv().unwrap());
    drop(disk_guard);
}

/// The second job must get a thread while the first blocks, even if both see the same idle thread.
fn scheduler_passes_its_window_on_after_completions_and_cancellations() {
    let (device, is_taken) = (scheduler::device(2), Arc::new(AtomicBool::new(false)));
    for shard in 0..2 {
        let (device, is_taken) = (Arc::clone(&device), Arc::clone(&is_taken));
        spawn(move || {
            run(async {
                let handle = scheduler::handle(device, shard);
                let admit = || across(handle.admit(IoClass::Read, scheduler::LARGE));
                cancel(admit()).await;
                let permit = admit().await;
                assert!(!is_taken.swap(true, AcqRel), "two reads share the window");
                is_taken.swap(false, AcqRel);
                drop(permit);
            });
        });
    }
}

fn pool_runs_jobs_concurrently() {
    let pool = Pool::new(2);
    run_and_wait(&pool);
    let (second, after_second) = mpsc::channel();
    pool.run(Box::new(move || after_second.recv().unwrap()));
    pool.run(Box::new(move || second.send(()).unwrap()));
}

fn run_and_wait(pool: &Pool) {
    let (done, is_done) = mpsc::channel();
    pool.run(Box::new(move || done.send(()).unwrap()));
    is_done.recv().unwrap();
}

fn pool_loses_no_job_to_a_thread_that_times_out() {
    TIMEOUTS.set(1);
    let pool = Pool::new(1);
    (0..3).for_each(|_| run_and_wait(&pool));
}

fn pool_finishes_its_jobs_when_dropped() {
    let (pool, (done, order)) = (Pool::new(1), mpsc::channel());
    for job in 0..2 {
        let done = done.clone();
        pool.run(Box::new(move || done.send(job).unwrap()));
    }
    drop(pool);
    assert_eq!([order.recv(), order.recv()], [Ok(0), Ok(1)]);
}

fn pool_is_idle_only_after_the_job() {
    let (pool, is_done) = (Pool::new(1), Arc::new(AtomicBool::new(false)));
    let done = Arc::clone(&is_done);
    pool.run(Box::new(move || done.store(true, Relaxed)));
    assert!(!pool.is_idle() || is_done.load(Relaxed));
}

fn pool_wakes_the_shard_after_a_cancelled_job() {
    run(async {
        cancel(blocking(|| 1)).await;
        assert_eq!(blocking(|| 2).await, 2);
    });
}

/// Returns a mesh to one other shard, and that shard's inbox.
fn mesh_to_one() -> (Mesh, Receiver<Message>) {
    mesh(1)[0].attach(ShardMetrics)
}

async fn round_trip<T>(mesh: &Mesh, message: impl FnOnce(Reply<T>) -> Message) -> Option<T> {
    let (reply, response) = reply();
    mesh.round_trip(ShardId(0), message(reply), response)
        .await
        .ok()
}

fn echo(number: u8) -> impl FnOnce(Reply<u8>) -> Message {
    move |reply| Message::Work(Box::new(move |_| reply.send(number)))
}

/// The inbox has one slot, so the second request may have to wait.
fn mesh_responds_after_a_cancelled_request() {
    let (mesh, inbox) = mesh_to_one();
    spawn(move || {
        run(async {
            for _ in 0..2 {
                match across(inbox.recv_async()).await {
                    Ok(Message::Work(work)) => work(&Rc::new(Shard)),
                    _ => panic!("only work is sent"),
                }
            }
        });
    });
    run(async {
        cancel(round_trip(&mesh, echo(1))).await;
        assert_eq!(round_trip(&mesh, echo(2)).await.unwrap(), 2);
    });
}

/// The shard receives the request and exits without responding.
fn mesh_reports_a_shard_that_ends() {
    let (mesh, inbox) = mesh_to_one();
    spawn(move || run(async move { drop(across(inbox.recv_async()).await) }));
    assert!(run(round_trip(&mesh, Message::Ping)).is_none());
}

/// One shard sends two rounds and another one round. The receiver also empties the mailbox outside
/// of its task, as it does before a mesh message.
fn mailbox_keeps_order_and_loses_no_wake_up() {
    let mailboxes = Arc::new([Mailbox::<u8>::default()]);
    for rounds in [vec![1..3, 3..4], vec![9..10, 0..0]] {
        let (mailboxes, mut outbox) = (Arc::clone(&mailboxes), Outbox::new(1));
        spawn(move || {
            for round in rounds {
                round.for_each(|item| outbox.push(ShardId(0), item));
                assert!(outbox.receivers() <= 1);
                outbox.send(&*mailboxes);
            }
        });
    }
    let (mut received, mut buffer) = (Vec::new(), Vec::new());
    run(across(poll_fn(|cx| {
        for waker in [Some(cx.waker()), None] {
            mailboxes[0].take(&mut buffer, waker);
            received.append(&mut buffer);
        }
        match received.len() {
            ..4 => Poll::Pending,
            _ => Poll::Ready(()),
        }
    })));
    received.retain(|item| *item != 9);
    assert_eq!((received, mailboxes[0].queued()), (vec![1, 2, 3], 0));
}

/// Waits until the mailbox has items, and takes them.
async fn receive<T>(mailbox: &Mailbox<T>) -> Vec<T> {
    across(poll_fn(|cx| {
        let mut items = Vec::new();
        mailbox.take(&mut items, Some(cx.waker()));
        match items.is_empty() {
            true => Poll::Pending,
            false => Poll::Ready(items),
        }
    }))
    .await
}

/// The mailbox for batches has no waker, and is emptied only after an announcement in the exchange.
fn mailbox_signals_items_of_another_mailbox() {
    let mailboxes = Arc::new(([Mailbox::<u8>::default()], [Mailbox::<()>::default()]));
    let sender = Arc::clone(&mailboxes);
    spawn(move || {
        let (mut batches, mut exchange) = (Outbox::new(1), Outbox::new(1));
        for round in [1..3, 3..4] {
            for batch in round {
                if !batches.has_items(ShardId(0)) {
                    exchange.push(ShardId(0), ());
                }
                batches.push(ShardId(0), batch);
            }
            batches.send(&sender.0);
            exchange.send(&sender.1);
        }
    });
    let ([batches], [exchange]) = &*mailboxes;
    let (mut received, mut buffer) = (Vec::new(), Vec::new());
    run(async {
        while received.len() < 3 {
            receive(exchange).await;
            batches.take(&mut buffer, None);
            received.append(&mut buffer);
        }
    });
    assert_eq!(received, [1, 2, 3]);
}

/// The request times out while two shards add their results.
fn countdown_ends_once_and_returns_each_result_once() {
    let countdown = Arc::new(Countdown::new(2));
    let owners = [1, 2].map(|result| {
        let countdown = Arc::clone(&countdown);
        spawn(move || countdown.add(result).then(|| countdown.take()))
    });
    let mut results = countdown.take();
    let [first, second] = owners.map(|owner| owner.join().unwrap());
    results.extend(first.xor(second).unwrap());
    results.sort_unstable();
    assert_eq!(results, [1, 2]);
}

/// One partition changes twice. The consumer learns of each change once, from a response or the list.
fn change_list_loses_no_change_to_a_cancelled_wait() {
    // A waiter is the generation of the consumer's port.
    let list = Arc::new(ChangeList::<u8, u8>::new());
    let responses = Arc::new([Mailbox::<(u8, Inspected, usize)>::default()]);
    let (owner, mailboxes) = (Arc::clone(&list), Arc::clone(&responses));
    spawn(move || {
        for _ in 0..2 {
            if let Some(generation) = owner.add(7) {
                let (mut outbox, mut count) = (Outbox::new(1), 0);
                let inspected = owner.inspect(|_| count += 1);
                outbox.push(ShardId(0), (generation, inspected, count));
                outbox.send(&*mailboxes);
            }
        }
    });
    run(async {
        list.begin_wait(0);
        list.cancel_wait();
        let mut seen = 0;
        while seen < 2 {
            if !list.begin_wait(1) {
                list.drain(|_| seen += 1);
                continue;
            }
            loop {
                if let Some((1, inspected, count)) = receive(&responses[0]).await.pop() {
                    list.remove_answered(inspected, |_| true);
                    seen += count;
                    break;
                }
            }
        }
        list.drain(|_| seen += 1);
        assert_eq!(seen, 2);
    });
}

fn direct_writers_report_only_consistent_busy_times() {
    let origin = Instant::now();
    let at = move |millis| origin + Duration::from_millis(millis);
    let writers = Arc::new(DirectWriters::new(origin));
    let before = writers.busy_until(origin);
    let shards = [(10, 11), (30, 34)].map(|(start, end)| {
        let writers = Arc::clone(&writers);
        spawn(move || {
            assert!(writers.start(at(start)) <= 1);
            writers.end(at(end));
        })
    });
    let busy_millis = || writers.busy_until(at(100)).since(before).as_millis();
    // Each write has not started, is in progress or has ended.
    let possible = [0, 90, 1].map(|first| [0, 70, 4].map(|second| first + second));
    assert!(possible.as_flattened().contains(&busy_millis()));
    for shard in shards {
        shard.join().unwrap();
    }
    assert_eq!((writers.count(), busy_millis()), (0, 5));
}

/// Long enough to be lent instead of copied.
static BYTES: [u8; 64 << 10] = [7; 64 << 10];

/// Counts its drops. `local_page` panics if one happens on another thread.
struct Page(Arc<AtomicUsize>);

impl AsRef<[u8]> for Page {
    fn as_ref(&self) -> &[u8] {
        &BYTES
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        self.0.fetch_add(1, AcqRel);
    }
}

/// Lends a page in two chunks, each to a thread that reads it. Returns the count of the page's drops.
fn lend_to_two(mailbox: &Arc<Mailbox<ReturningChunks>>) -> Arc<AtomicUsize> {
    let mailbox = Arc::clone(mailbox);
    let lender = Lender::new(move |chunks| mailbox.deliver(&mut vec![chunks]));
    let drops = Arc::new(AtomicUsize::new(0));
    let page = share(Page(Arc::clone(&drops)));
    let chunks = vec![page.slice(..1), page.slice(1..)];
    drop(page);
    for chunk in lender.lend(chunks) {
        let drops = Arc::clone(&drops);
        spawn(move || {
            // A read-modify-write sees the latest value, but a load may not.
            assert_eq!(
                drops.fetch_add(0, AcqRel),
                0,
                "the page is dropped while lent"
            );
            assert_eq!(chunk[0], 7);
        });
    }
    drops
}

async fn free_returned(mailbox: &Mailbox<ReturningChunks>) {
    let returned = receive(mailbox).await;
    returned.into_iter().for_each(ReturningChunks::free);
}

fn lent_page_is_dropped_by_its_owner_after_the_last_read() {
    let mailbox = Arc::default();
    let drops = lend_to_two(&mailbox);
    run(free_returned(&mailbox));
    assert_eq!(drops.load(Relaxed), 1);
}

fn lent_page_is_never_dropped_remotely_when_its_shard_ends() {
    let mailbox = Arc::default();
    lend_to_two(&mailbox);
    run(cancel(free_returned(&mailbox)));
}
