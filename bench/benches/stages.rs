//! Benchmarks latency instrumentation: recording the stages of one batch, reading the clock, and
//! recording the running task.
#![allow(missing_docs, reason = "criterion's macros make undocumented items")]

use std::future::{Future, pending};
use std::hint::black_box;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Instant;

use criterion::{Criterion, criterion_group, criterion_main};
use millrace_engine::metrics::{ShardMetrics, Stage};
use millrace_model::{LogId, ShardId, TopicId};
use millrace_net::task_watch::{self, TaskWatch, Work, named};

/// The stages of a batch of a topic with one replica, and of one that is delivered.
const RECORDED_STAGES: [Stage; 6] = [
    Stage::Receive,
    Stage::Queue,
    Stage::Append,
    Stage::Device,
    Stage::Ack,
    Stage::Deliver,
];

/// Clock reads per batch: header received, batch complete, appended, durable, acknowledged and
/// delivered.
const CLOCK_READS: usize = 6;

fn stages(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("stages");
    let (metrics, topic) = (ShardMetrics::new(ShardId(0)), TopicId([1; 16]));
    let mut random = fastrand::Rng::with_seed(1);
    let times: Vec<u64> = (0..4096).map(|_| random.u64(200..200_000)).collect();
    let mut times = times.iter().cycle();
    group.bench_function("record a batch", |b| {
        b.iter(|| {
            for stage in RECORDED_STAGES {
                let nanos = times.next().copied().unwrap_or(0);
                metrics.record(black_box(stage), topic, nanos);
            }
        });
    });
    group.bench_function("read the clock for a batch", |b| {
        b.iter(|| {
            for _ in 0..CLOCK_READS {
                black_box(Instant::now());
            }
        });
    });
    group.finish();
}

fn tasks(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("poll");
    let mut context = Context::from_waker(Waker::noop());
    group.bench_function("a task", |b| {
        let mut task = pin!(pending::<()>());
        b.iter(|| black_box(task.as_mut().poll(&mut context)));
    });
    task_watch::install(Arc::new(TaskWatch::default()));
    group.bench_function("a task with a name", |b| {
        let mut task = pin!(named(Work::Produce.on(LogId::default()), pending::<()>()));
        b.iter(|| black_box(task.as_mut().poll(&mut context)));
    });
    group.finish();
}

criterion_group!(benches, stages, tasks);
criterion_main!(benches);
