//! Lets concurrent changes to one directory share its syncs.

use std::cell::Cell;
use std::rc::Rc;

use crate::watch::Gate;

/// The syncs of one directory, which run one at a time.
#[derive(Default)]
pub(super) struct SharedSync {
    gate: Rc<Gate>,
    /// The number of the last sync that started.
    started: Cell<u64>,
    /// The number of the last sync that succeeded.
    succeeded: Cell<u64>,
}

impl SharedSync {
    /// Runs `sync`, unless another sync starts after this call and succeeds first.
    pub(super) async fn run<E>(&self, sync: impl Future<Output = Result<(), E>>) -> Result<(), E> {
        let earlier = self.started.get();
        let _guard = self.gate.enter().await;
        if self.succeeded.get() <= earlier {
            self.started.set(self.started.get() + 1);
            sync.await?;
            self.succeeded.set(self.started.get());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::memory::executor::{LocalTasks, yield_now};

    #[test]
    fn only_a_later_successful_sync_covers_a_change() {
        const CHANGES: u32 = 20;
        for seed in 0..100 {
            let tasks = LocalTasks::new(seed);
            let state = Rc::new((SharedSync::default(), [const { Cell::new(0_u32) }; 4]));
            for delay in 0..CHANGES {
                let state = Rc::clone(&state);
                tasks.spawn(async move {
                    let (shared, [changed, durable, syncs, ended]) = &*state;
                    for _ in 0..delay {
                        yield_now().await;
                    }
                    let change = changed.get() + 1;
                    changed.set(change);
                    let sync = async {
                        let covered = changed.get();
                        syncs.set(syncs.get() + 1);
                        for _ in 0..5 {
                            yield_now().await;
                        }
                        (syncs.get() != 2).then(|| durable.set(covered)).ok_or(())
                    };
                    assert!(shared.run(sync).await.is_err() || durable.get() >= change);
                    ended.set(ended.get() + 1);
                });
            }
            tasks.run_until_stalled();
            let [_, _, syncs, ended] = &state.1;
            assert_eq!(ended.get(), CHANGES);
            assert!(syncs.get() < CHANGES);
        }
    }
}
