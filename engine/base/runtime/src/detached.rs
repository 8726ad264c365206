//! Blocking calls to outside services, whose duration and behaviour the broker does not control.

use std::io;

use futures_channel::oneshot;

use crate::doorbell::across;
use crate::pool::start_thread;

/// Runs `work` on a new thread. Unlike with [`crate::blocking`], it occupies no thread of the
/// shard's pool, the shard does not wait for it when it ends, and a panic is only an error. The work
/// continues if the future is dropped. It runs in real time, so simulations must not call this.
///
/// # Errors
/// The thread cannot be started, or `work` has panicked.
pub async fn detached<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (sender, result) = oneshot::channel();
    // The caller may have stopped waiting.
    start_thread(move || drop(sender.send(work())))?;
    let result = across(result).await;
    result.map_err(|_| io::Error::other("the call ended with a panic"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Kind, quiesce, run};
    use futures_lite::future::poll_once;

    #[test]
    fn a_panic_is_an_error_and_the_shard_does_not_wait() {
        let (release, released) = std::sync::mpsc::channel::<()>();
        let test = async {
            assert_eq!(detached(|| 7).await.unwrap(), 7);
            assert!(
                detached::<()>(|| panic!("intentional panic"))
                    .await
                    .is_err()
            );
            assert!(poll_once(detached(move || released.recv())).await.is_none());
            quiesce().await;
        };
        run(Kind::Uring, test).unwrap();
        release.send(()).expect("the thread is still waiting");
    }
}
