//! Passes a slice of a shard's page to quinn by reference.
//!
//! Pages use a non-atomic reference count, so they must not leave their thread. quinn takes
//! [`Bytes`], which must be `Send`, but the connection that holds them stays on the shard.

use bytes::Bytes;
use millrace_runtime::{ExecutorId, executor_id};

/// A page that is used and dropped on the thread that created it.
struct LocalPage<P> {
    page: Option<P>,
    owner: ExecutorId,
}

// SAFETY: the page is accessed only by `as_ref`, which `Bytes::from_owner` calls once, in `share`,
// and by `drop`, which panics before touching the page if it runs on another thread. If quinn ever
// moved the `Bytes`, only a plain pointer would cross threads, to immutable memory that lives as
// long as the owner.
//
// Quinn does not move it: the chunk is in the send buffer of a connection's state, which is dropped
// by a handle of that connection, by its driver or by the endpoint. All of these are tasks and
// values of this shard's executor.
unsafe impl<P> Send for LocalPage<P> {}

impl<P: AsRef<[u8]>> AsRef<[u8]> for LocalPage<P> {
    fn as_ref(&self) -> &[u8] {
        self.page.as_ref().expect("present until dropped").as_ref()
    }
}

impl<P> Drop for LocalPage<P> {
    fn drop(&mut self) {
        if executor_id() != self.owner {
            // Unwinding would drop the page on the wrong thread.
            std::mem::forget(self.page.take());
            panic!("a page of one shard was dropped on another thread");
        }
    }
}

/// Wraps `page` in reference-counted bytes. They must be dropped on this thread; on any other, the
/// drop panics and leaks the page.
pub fn share<P: AsRef<[u8]> + 'static>(page: P) -> Bytes {
    Bytes::from_owner(LocalPage {
        page: Some(page),
        owner: executor_id(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::rc::Rc;

    struct Page(Rc<Vec<u8>>);

    impl AsRef<[u8]> for Page {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    #[test]
    fn bytes_share_the_page_and_release_it() {
        let page = Rc::new(vec![1, 2, 3]);
        let bytes = share(Page(Rc::clone(&page)));
        assert_eq!(bytes.as_ptr(), page.as_ptr());
        assert_eq!(&bytes.slice(1..)[..], [2, 3]);
        drop(bytes);
        assert_eq!(Rc::strong_count(&page), 1);
    }

    #[test]
    fn a_drop_on_another_thread_panics_and_leaks() {
        let page = Rc::new(vec![1, 2, 3]);
        let bytes = share(Page(Rc::clone(&page)));
        let dropped = std::thread::spawn(move || drop(bytes)).join();
        assert!(dropped.is_err());
        assert_eq!(Rc::strong_count(&page), 2);
    }
}
