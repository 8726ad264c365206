//! Repeats tests against a broker of a release that has a stream for each partition.

use crate::fake::LACKS_CHANNELS;

macro_rules! repeat {
    ($($module:ident::$test:ident,)*) => {$(
        #[test]
        fn $test() {
            LACKS_CHANNELS.set(true);
            crate::$module::$test();
            LACKS_CHANNELS.set(false);
        }
    )*};
}

repeat! {
    produce::records_arrive_in_order_in_batches,
    produce::lost_acks_and_frames_cause_no_loss_or_duplicates,
    produce::a_retriable_error_preserves_order_and_sequences,
    produce::a_permanent_error_fails_only_its_batch,
    produce::a_reset_stream_is_reopened,
    produce::acks_0_records_are_sent_before_close,
    produce::a_delivery_fails_after_its_timeout,
    produce::a_hung_partition_delays_no_other,
    consume::all_partitions_are_read_in_order_up_to_their_ends,
    consume::an_interrupted_stream_resumes_at_its_position,
    consume::an_offset_out_of_range_is_an_error_or_a_reset,
    consume::a_stalled_consumer_reads_nothing,
    consume::seek_changes_the_position,
    consume::a_paused_partition_resumes_without_loss,
    consume::a_full_buffer_blocks_neither_seeks_nor_other_partitions,
}
