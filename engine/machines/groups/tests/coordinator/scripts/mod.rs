//! Runs `scripts/*.txt`. A line that starts with `>` is a command, and the following lines are its
//! expected trace. `UPDATE_SCRIPTS=1` rewrites the traces. Review them before committing.
//!
//! Scripts named `consumer_*` drive one group of the consumer protocol. The others drive a
//! coordinator.

mod command;
mod consumer;
mod coordinator;
mod show;

use crate::coordinator::log;
use millrace_testkit::script::{self, Scripted};

fn run_script(name: &str, machine: impl Scripted) {
    script::play(env!("CARGO_MANIFEST_DIR"), name, machine);
}

macro_rules! scripts {
    ($machine:ty: $($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                run_script(concat!(stringify!($name), ".txt"), <$machine>::default());
            }
        )*
    };
}

scripts! {
    consumer::Machine:
    consumer_join_and_leave
    consumer_three_members
    consumer_crash
    consumer_slow_revocation
    consumer_static_members
    consumer_regex
    consumer_topics
    consumer_fencing
    consumer_requests
    consumer_upgrade
    consumer_downgrade
}

scripts! {
    coordinator::Machine:
    classic_join_and_leave
    classic_eager_and_cooperative
    classic_slow_member
    classic_static
    classic_held_heartbeats
    classic_heartbeats_not_held
    classic_rejections
    offsets
    offsets_expiry
    migration
    durability
    too_large
    transactions
    transactions_checks
    transactions_deletion
    transactions_durability
    transactions_expiry
}

millrace_testkit::detected_faults! { millrace_groups::planted:
    detects_missing_offset_replay: OffsetsNotReplayed by durability;
    detects_group_response_before_write: ResponseBeforeWrite by durability;
    detects_checkpoint_without_pending_offsets: PendingNotInSnapshot by transactions;
    detects_marker_overriding_offset_commit: MarkerOverridesCommit by transactions;
    detects_applied_offsets_of_aborted_transaction: AbortedOffsetsCommitted by transactions;
}
