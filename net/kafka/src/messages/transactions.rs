//! Transactions: producer requests to the transaction and group coordinators, transaction markers,
//! and admin requests. InitProducerId and DescribeProducers are in `log`.

use crate::table::{empty, messages};

messages! {
    /// The AddPartitionsToTxn request. Producers send at most version 3, for one transaction.
    AddPartitionsToTxnRequest {
        transactions: Vec<AddPartitionsToTxnTransaction> [4..],
        transactional_id: String [0..=3],
        producer_id: i64 [0..=3],
        producer_epoch: i16 [0..=3],
        topics: Vec<AddPartitionsToTxnTopic> [0..=3],
    }

    /// Part of [`AddPartitionsToTxnRequest`].
    AddPartitionsToTxnTransaction {
        transactional_id: String,
        producer_id: i64,
        producer_epoch: i16,
        verify_only: bool,
        topics: Vec<AddPartitionsToTxnTopic>,
    }

    /// Part of [`AddPartitionsToTxnRequest`].
    AddPartitionsToTxnTopic {
        name: String,
        partitions: Vec<i32>,
    }

    /// The AddPartitionsToTxn response.
    AddPartitionsToTxnResponse {
        throttle_time_ms: i32,
        error_code: i16 [4.., else omitted],
        results_by_transaction: Vec<AddPartitionsToTxnResult> [4..],
        results_by_topic: Vec<AddPartitionsToTxnTopicResult> [0..=3],
    }

    /// Part of [`AddPartitionsToTxnResponse`].
    AddPartitionsToTxnResult {
        transactional_id: String,
        topic_results: Vec<AddPartitionsToTxnTopicResult>,
    }

    /// Part of [`AddPartitionsToTxnResponse`].
    AddPartitionsToTxnTopicResult {
        name: String,
        results_by_partition: Vec<AddPartitionsToTxnPartitionResult>,
    }

    /// Part of [`AddPartitionsToTxnResponse`].
    AddPartitionsToTxnPartitionResult {
        partition_index: i32,
        partition_error_code: i16,
    }

    /// The AddOffsetsToTxn request.
    AddOffsetsToTxnRequest {
        transactional_id: String,
        producer_id: i64,
        producer_epoch: i16,
        group_id: String,
    }

    /// The AddOffsetsToTxn response.
    AddOffsetsToTxnResponse {
        throttle_time_ms: i32,
        error_code: i16,
    }

    /// The EndTxn request.
    EndTxnRequest {
        transactional_id: String,
        producer_id: i64,
        producer_epoch: i16,
        committed: bool,
    }

    /// The EndTxn response.
    EndTxnResponse {
        throttle_time_ms: i32,
        error_code: i16,
        producer_id: i64 [5.., else omitted] = -1,
        producer_epoch: i16 [5.., else omitted] = -1,
    }

    /// The WriteTxnMarkers request.
    WriteTxnMarkersRequest {
        markers: Vec<WritableTxnMarker>,
    }

    /// Part of [`WriteTxnMarkersRequest`].
    WritableTxnMarker {
        producer_id: i64,
        producer_epoch: i16,
        transaction_result: bool,
        topics: Vec<WritableTxnMarkerTopic>,
        coordinator_epoch: i32,
        transaction_version: i8 [2.., else omitted],
    }

    /// Part of [`WriteTxnMarkersRequest`].
    WritableTxnMarkerTopic {
        name: String,
        partition_indexes: Vec<i32>,
    }

    /// The WriteTxnMarkers response.
    WriteTxnMarkersResponse {
        markers: Vec<WritableTxnMarkerResult>,
    }

    /// Part of [`WriteTxnMarkersResponse`].
    WritableTxnMarkerResult {
        producer_id: i64,
        topics: Vec<WritableTxnMarkerTopicResult>,
    }

    /// Part of [`WriteTxnMarkersResponse`].
    WritableTxnMarkerTopicResult {
        name: String,
        partitions: Vec<WritableTxnMarkerPartitionResult>,
    }

    /// Part of [`WriteTxnMarkersResponse`].
    WritableTxnMarkerPartitionResult {
        partition_index: i32,
        error_code: i16,
    }

    /// The TxnOffsetCommit request.
    TxnOffsetCommitRequest {
        transactional_id: String,
        group_id: String,
        producer_id: i64,
        producer_epoch: i16,
        generation_id: i32 [3..] = -1,
        member_id: String [3..],
        group_instance_id: Option<String> [3..],
        topics: Vec<TxnOffsetCommitRequestTopic>,
    }

    /// Part of [`TxnOffsetCommitRequest`].
    TxnOffsetCommitRequestTopic {
        name: String,
        partitions: Vec<TxnOffsetCommitRequestPartition>,
    }

    /// Part of [`TxnOffsetCommitRequest`].
    TxnOffsetCommitRequestPartition {
        partition_index: i32,
        committed_offset: i64,
        committed_leader_epoch: i32 [2.., else omitted] = -1,
        committed_metadata: Option<String> = empty(),
    }

    /// The TxnOffsetCommit response.
    TxnOffsetCommitResponse {
        throttle_time_ms: i32,
        topics: Vec<TxnOffsetCommitResponseTopic>,
    }

    /// Part of [`TxnOffsetCommitResponse`].
    TxnOffsetCommitResponseTopic {
        name: String,
        partitions: Vec<TxnOffsetCommitResponsePartition>,
    }

    /// Part of [`TxnOffsetCommitResponse`].
    TxnOffsetCommitResponsePartition {
        partition_index: i32,
        error_code: i16,
    }

    /// The ListTransactions request.
    ListTransactionsRequest {
        state_filters: Vec<String>,
        producer_id_filters: Vec<i64>,
        duration_filter: i64 [1..] = -1,
        transactional_id_pattern: Option<String> [2..],
    }

    /// The ListTransactions response.
    ListTransactionsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        unknown_state_filters: Vec<String>,
        transaction_states: Vec<ListedTransaction>,
    }

    /// Part of [`ListTransactionsResponse`].
    ListedTransaction {
        transactional_id: String,
        producer_id: i64,
        transaction_state: String,
    }

    /// The DescribeTransactions request.
    DescribeTransactionsRequest {
        transactional_ids: Vec<String>,
    }

    /// The DescribeTransactions response.
    DescribeTransactionsResponse {
        throttle_time_ms: i32,
        transaction_states: Vec<DescribedTransaction>,
    }

    /// Part of [`DescribeTransactionsResponse`].
    DescribedTransaction {
        error_code: i16,
        transactional_id: String,
        transaction_state: String,
        transaction_timeout_ms: i32,
        transaction_start_time_ms: i64,
        producer_id: i64,
        producer_epoch: i16,
        topics: Vec<TransactionTopic>,
    }

    /// Part of [`DescribeTransactionsResponse`].
    TransactionTopic {
        topic: String,
        partitions: Vec<i32>,
    }
}
