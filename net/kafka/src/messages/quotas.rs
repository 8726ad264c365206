//! Client quotas: DescribeClientQuotas and AlterClientQuotas.

use crate::table::{empty, messages};

messages! {
    /// The DescribeClientQuotas request.
    DescribeClientQuotasRequest {
        components: Vec<QuotaComponent>,
        strict: bool,
    }

    /// Part of [`DescribeClientQuotasRequest`].
    QuotaComponent {
        entity_type: String,
        match_type: i8,
        _match: Option<String> = empty(),
    }

    /// The DescribeClientQuotas response.
    DescribeClientQuotasResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String> = empty(),
        entries: Option<Vec<QuotaEntry>> = empty(),
    }

    /// Part of [`DescribeClientQuotasResponse`].
    QuotaEntry {
        entity: Vec<QuotaEntity>,
        values: Vec<QuotaValue>,
    }

    /// The entity that a quota applies to. Used by both APIs.
    QuotaEntity {
        entity_type: String,
        entity_name: Option<String> = empty(),
    }

    /// Part of [`DescribeClientQuotasResponse`].
    QuotaValue {
        key: String,
        value: f64,
    }

    /// The AlterClientQuotas request.
    AlterClientQuotasRequest {
        entries: Vec<AlterQuotaEntry>,
        validate_only: bool,
    }

    /// Part of [`AlterClientQuotasRequest`].
    AlterQuotaEntry {
        entity: Vec<QuotaEntity>,
        ops: Vec<AlterQuotaOperation>,
    }

    /// Part of [`AlterClientQuotasRequest`].
    AlterQuotaOperation {
        key: String,
        value: f64,
        remove: bool,
    }

    /// The AlterClientQuotas response.
    AlterClientQuotasResponse {
        throttle_time_ms: i32,
        entries: Vec<AlterQuotaResult>,
    }

    /// Part of [`AlterClientQuotasResponse`].
    AlterQuotaResult {
        error_code: i16,
        error_message: Option<String> = empty(),
        entity: Vec<QuotaEntity>,
    }
}
