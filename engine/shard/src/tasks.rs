//! Spawns a shard's tasks with a scheduling class and a name.

use std::future::Future;

use millrace_net::task_watch::{Work, named};
use millrace_runtime::{Class, spawn};

/// Spawns a detached task for work that clients are waiting for.
pub fn foreground(task: impl Future<Output = ()> + 'static) {
    spawn(Class::Foreground, named(Work::Foreground, task)).detach();
}

/// Spawns a detached background task.
pub fn background(task: impl Future<Output = ()> + 'static) {
    spawn(Class::Background, named(Work::Background, task)).detach();
}

/// Spawns a detached task in the class for cold reads.
pub fn catch_up_detached(task: impl Future<Output = ()> + 'static) {
    spawn(Class::CatchUp, named(Work::CatchUp, task)).detach();
}

/// Runs a task in the class for cold reads. Dropping the future cancels the task.
pub(crate) async fn catch_up<T: 'static>(task: impl Future<Output = T> + 'static) -> T {
    spawn(Class::CatchUp, named(Work::CatchUp, task)).await
}
