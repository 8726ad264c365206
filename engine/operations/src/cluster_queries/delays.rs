//! Counts the delayed records of the cluster.

impl super::ClusterQueries {
    /// Fails until the broker delivers delayed records.
    pub async fn delayed_records(
        &self,
        _: &crate::operations::Caller<'_>,
        _: Option<&str>,
    ) -> Result<
        (
            std::collections::BTreeMap<String, millrace_wire::DelayedRecords>,
            Vec<super::FailedBroker>,
        ),
        millrace_replication::Refusal,
    > {
        Err(millrace_replication::Refusal::new(
            millrace_model::ErrorCode::UnsupportedVersion,
            "delayed records are not counted yet",
        ))
    }
}
