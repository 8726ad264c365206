//! Tests `transaction.coordinator.max.ids`.

use std::num::NonZeroU32;

use millrace_model::ErrorCode;
use millrace_testkit::transactional_producer::{Flow, Producer};

use crate::logins::connect;
use crate::rig::Rig;

#[test]
fn a_full_coordinator_rejects_new_ids_and_serves_known_ones() {
    let rig = Rig::start_with(|config| {
        config.transaction_state_log_num_partitions = NonZeroU32::MIN;
        config.max_transactional_ids = NonZeroU32::new(2).unwrap();
    });
    let mut kafka = connect(&rig);
    let mut begin = |id| Producer::try_begin(&mut kafka, id, Flow::Tv2, 60_000).err();
    assert_eq!((begin("one"), begin("two")), (None, None));
    assert_eq!(begin("three"), Some(ErrorCode::CoordinatorNotAvailable));
    assert_eq!(begin("one"), None);
}
