//! The real channels, with each operation under a lock of loom. That makes it a step which loom can reorder, and keeps loom from
//! switching to a thread that would block on the channel's own lock. The inside of the channels is not modelled.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use loom::sync::Mutex;
use real_flume::{RecvError, SendError};

/// An end of a channel, or a future of one.
pub(crate) struct Locked<T> {
    inner: Option<T>,
    lock: Arc<Mutex<()>>,
}

pub(crate) type Sender<T> = Locked<real_flume::Sender<T>>;
pub(crate) type Receiver<T> = Locked<real_flume::Receiver<T>>;

/// The capacity is one, so that a model can fill the channel.
pub(crate) fn bounded<T>(_: usize) -> (Sender<T>, Receiver<T>) {
    lock_both(real_flume::bounded(1))
}

pub(crate) mod oneshot {
    use real_futures_channel::oneshot;

    pub(crate) type Sender<T> = super::Locked<oneshot::Sender<T>>;
    pub(crate) type Receiver<T> = super::Locked<oneshot::Receiver<T>>;

    pub(crate) fn channel<T>() -> (Sender<T>, Receiver<T>) {
        super::lock_both(oneshot::channel())
    }

    impl<T> Sender<T> {
        pub(crate) fn send(mut self, value: T) -> Result<(), T> {
            let _step = self.lock.lock();
            self.inner.take().unwrap().send(value)
        }
    }
}

fn lock_both<S, R>((sender, receiver): (S, R)) -> (Locked<S>, Locked<R>) {
    let sender = Locked {
        inner: Some(sender),
        lock: Arc::default(),
    };
    let receiver = sender.share_lock(receiver);
    (sender, receiver)
}

impl<T> Locked<T> {
    fn inner(&self) -> &T {
        self.inner.as_ref().unwrap()
    }

    fn share_lock<U>(&self, other: U) -> Locked<U> {
        Locked {
            inner: Some(other),
            lock: Arc::clone(&self.lock),
        }
    }
}

impl<T> Sender<T> {
    /// The channel must have room.
    pub(crate) fn send(&self, message: T) -> Result<(), SendError<T>> {
        let _step = self.lock.lock();
        assert!(!self.inner().is_full(), "this would block all threads");
        self.inner().send(message)
    }

    pub(crate) fn send_async(&self, message: T) -> impl Future<Output = Result<(), SendError<T>>> {
        self.share_lock(self.inner().send_async(message))
    }

    pub(crate) fn len(&self) -> usize {
        let _step = self.lock.lock();
        self.inner().len()
    }
}

impl<T> Receiver<T> {
    pub(crate) fn recv_async(&self) -> impl Future<Output = Result<T, RecvError>> {
        self.share_lock(self.inner().recv_async())
    }
}

impl<T: Clone> Clone for Locked<T> {
    fn clone(&self) -> Self {
        self.share_lock(self.inner().clone())
    }
}

impl<F: Future + Unpin> Future for Locked<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Self { inner, lock } = self.get_mut();
        let _step = lock.lock();
        let polled = Pin::new(inner.as_mut().unwrap()).poll(cx);
        // Dropping it now saves one loom step.
        inner.take_if(|_| polled.is_ready());
        polled
    }
}

impl<T> Drop for Locked<T> {
    fn drop(&mut self) {
        if let Some(inner) = self.inner.take() {
            let _step = self.lock.lock();
            drop(inner);
        }
    }
}
