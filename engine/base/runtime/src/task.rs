//! Tasks and their priority classes.

use std::pin::Pin;
use std::task::{Context, Poll};

use crate::shard_runtime::{Backend, current};
use crate::{portable, uring};

/// The scheduling priority of a task when a shard is saturated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Work that clients wait for: network, sessions and appends.
    Foreground,
    /// Reads from the device, and recovery of a log that a request waits for.
    CatchUp,
    /// Retention, deletion and recovery ahead of use.
    Background,
}

impl Class {
    pub(crate) const ALL: [Self; 3] = [Self::Foreground, Self::CatchUp, Self::Background];

    pub(crate) const fn index(self) -> usize {
        self as usize
    }

    /// Returns the class's weight when all classes have work. Lower classes still make progress.
    pub(crate) const fn shares(self) -> usize {
        match self {
            Self::Foreground => 1000,
            Self::CatchUp => 200,
            Self::Background => 50,
        }
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Foreground => "foreground",
            Self::CatchUp => "catch-up",
            Self::Background => "background",
        }
    }
}

/// A spawned task. It resolves to the task's output, and dropping it cancels the task.
#[derive(Debug)]
#[must_use = "dropping this cancels the task; call `detach` to keep it running"]
pub struct Task<T>(Kind<T>);

#[derive(Debug)]
enum Kind<T> {
    Uring(uring::Task<T>),
    Portable(portable::Task<T>),
    #[cfg(feature = "simulated")]
    Simulated(crate::simulated::Task<T>),
}

impl<T: 'static> Task<T> {
    /// Lets the task continue in the background.
    pub fn detach(self) {
        match self.0 {
            Kind::Uring(task) => task.detach(),
            Kind::Portable(task) => task.detach(),
            #[cfg(feature = "simulated")]
            Kind::Simulated(task) => task.detach(),
        }
    }
}

impl<T> Future for Task<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        match &mut self.0 {
            Kind::Uring(task) => Pin::new(task).poll(cx),
            Kind::Portable(task) => Pin::new(task).poll(cx),
            #[cfg(feature = "simulated")]
            Kind::Simulated(task) => Pin::new(task).poll(cx),
        }
    }
}

/// Starts a task on this shard.
pub fn spawn<T: 'static>(class: Class, task: impl Future<Output = T> + 'static) -> Task<T> {
    // Boxing compiles the executor's task code once per output type instead of once per future
    // type.
    spawn_boxed(class, Box::pin(task))
}

fn spawn_boxed<T: 'static>(class: Class, task: Pin<Box<dyn Future<Output = T>>>) -> Task<T> {
    Task(match &current().backend {
        Backend::Uring(ring) => Kind::Uring(uring::spawn(ring, class, task)),
        Backend::Portable(_) => Kind::Portable(portable::spawn(class, task)),
        #[cfg(feature = "simulated")]
        Backend::Simulated(tasks) => Kind::Simulated(tasks.spawn(task)),
    })
}
