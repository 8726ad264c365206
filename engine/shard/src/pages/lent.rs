//! Lends this shard's pages to clients on other shards.
//!
//! A page's reference count is local to its shard ([`super::local_page`]), so another shard cannot
//! drop it. That shard gets a loan instead: it reads the bytes in place, and when it drops the last
//! slice, the page's handles are put in the mailbox of their own shard, which drops them.
//!
//! **Bound:** the mailbox gets one entry per loan, and loans are bounded by the borrowers: one
//! response per Kafka connection and shard, and a few runs per forwarded consume stream.

use std::sync::Arc;

use bytes::Bytes;

/// Smaller amounts are copied, because returning a loan costs a message and may wake a shard.
const MIN_LOAN_BYTES: usize = 64 << 10;

/// Passes chunks to their shard, from any thread.
type Return = Arc<dyn Fn(ReturningChunks) + Send + Sync>;

/// Lends the pages of its shard.
pub struct Lender(Return);

/// Chunks being returned to their shard. If that shard has ended they are leaked, because no other
/// thread may drop them.
pub(crate) struct ReturningChunks(Vec<Bytes>);

impl ReturningChunks {
    /// Frees the pages and the vector. Must be called on the shard that lent them.
    pub(crate) fn free(mut self) {
        drop(std::mem::take(&mut self.0));
    }
}

impl Drop for ReturningChunks {
    fn drop(&mut self) {
        std::mem::forget(std::mem::take(&mut self.0));
    }
}

/// Chunks that are lent and returned together.
struct Loan {
    chunks: Vec<Bytes>,
    return_to: Return,
}

impl Drop for Loan {
    fn drop(&mut self) {
        (self.return_to)(ReturningChunks(std::mem::take(&mut self.chunks)));
    }
}

/// One chunk of a loan.
struct LentChunk {
    loan: Arc<Loan>,
    at: usize,
}

impl AsRef<[u8]> for LentChunk {
    fn as_ref(&self) -> &[u8] {
        &self.loan.chunks[self.at]
    }
}

impl Lender {
    pub(crate) fn new(return_to: impl Fn(ReturningChunks) + Send + Sync + 'static) -> Self {
        Self(Arc::new(return_to))
    }

    /// Returns the same bytes in a form that any shard may hold and drop. Small amounts are copied.
    pub fn lend(&self, chunks: Vec<Bytes>) -> Vec<Bytes> {
        let len: usize = chunks.iter().map(Bytes::len).sum();
        if len < MIN_LOAN_BYTES {
            return match len {
                0 => Vec::new(),
                _ => vec![Bytes::from(chunks.concat())],
            };
        }
        let return_to = Arc::clone(&self.0);
        let loan = Arc::new(Loan { chunks, return_to });
        let lent = (0..loan.chunks.len()).map(|at| {
            let loan = Arc::clone(&loan);
            Bytes::from_owner(LentChunk { loan, at })
        });
        lent.collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::super::local_page::share;
    use super::*;
    use std::rc::Rc;

    struct Page(Rc<Vec<u8>>);

    impl AsRef<[u8]> for Page {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    fn lender() -> (Lender, std::sync::mpsc::Receiver<ReturningChunks>) {
        let (sender, returned) = std::sync::mpsc::channel();
        (Lender::new(move |it| drop(sender.send(it))), returned)
    }

    fn page(len: usize) -> (Rc<Vec<u8>>, Bytes) {
        let page = Rc::new(vec![5; len]);
        let shared = share(Page(Rc::clone(&page)));
        (page, shared)
    }

    #[test]
    fn a_lent_page_is_read_remotely_and_dropped_by_its_owner() {
        let (lender, returned) = lender();
        let (page, shared) = page(MIN_LOAN_BYTES);
        let lent = lender.lend(vec![shared.slice(..100), shared]);
        assert_eq!(lent[1].as_ptr(), page.as_ptr());
        std::thread::spawn(move || {
            let [part, full] = &lent[..] else {
                panic!("two buffers were lent")
            };
            let rest = full.slice(1..);
            assert_eq!((part.len(), rest[0]), (100, 5));
            drop(lent);
            assert_eq!(rest.len(), MIN_LOAN_BYTES - 1);
        })
        .join()
        .unwrap();
        assert_eq!(
            Rc::strong_count(&page),
            2,
            "the return of the page is pending"
        );
        returned.try_recv().unwrap().free();
        assert_eq!(Rc::strong_count(&page), 1);
    }

    #[test]
    fn small_chunks_are_copied_instead_of_lent() {
        let (lender, returned) = lender();
        let (page, shared) = page(MIN_LOAN_BYTES - 1);
        let lent = lender.lend(vec![shared.slice(..10), shared.slice(10..)]);
        drop(shared);
        assert_eq!((lent.len(), lent[0].len()), (1, MIN_LOAN_BYTES - 1));
        assert_eq!(Rc::strong_count(&page), 1);
        assert!(returned.try_recv().is_err());
        assert!(lender.lend(Vec::new()).is_empty());
    }

    #[test]
    fn chunks_returned_to_an_ended_shard_are_leaked() {
        let (lender, returned) = lender();
        let ((early, first), (late, second)) = (page(MIN_LOAN_BYTES), page(MIN_LOAN_BYTES));
        let (first, second) = (lender.lend(vec![first]), lender.lend(vec![second]));
        std::thread::spawn(move || drop(first)).join().unwrap();
        drop((returned, lender));
        std::thread::spawn(move || drop(second)).join().unwrap();
        assert_eq!(Rc::strong_count(&early), 2, "the page was not returned");
        assert_eq!(
            Rc::strong_count(&late),
            2,
            "the page was returned after shutdown"
        );
    }
}
