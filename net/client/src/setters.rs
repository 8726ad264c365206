//! Setters for the fields of the options, for chained calls.

use std::time::Duration;

use millrace_model::PartitionId;
use millrace_wire::OffsetSpec;

use crate::{
    ClientBuilder, ConnectOptions, ConsumerOptions, Credentials, GroupOptions, OffsetReset,
    ProducerOptions, RuntimeKind, TransactionalOptions,
};

/// Defines setters for fields of `$options`, which is `self`, or the field of `self` that is named in
/// parentheses. `Into` wraps a value for an optional field, after a conversion to the type after `as`.
macro_rules! setters {
    ($options:ident in $path:tt: $($field:ident: $value:ty $(as $first:ty)?),* $(,)?) => {
        $(setters!(@one $options $path $field: $value $(as $first)?);)*
    };
    (@one $options:ident ($($inner:ident)?) $field:ident: $value:ty $(as $first:ty)?) => {
        #[doc = concat!("Sets [`", stringify!($options), "::", stringify!($field), "`](field@", stringify!($options), "::", stringify!($field), ").")]
        #[must_use]
        #[allow(clippy::useless_conversion, reason = "some fields are optional")]
        pub fn $field(mut self, $field: $value) -> Self {
            $(let $field: $first = $field.into();)?
            self$(.$inner)?.$field = $field.into();
            self
        }
    };
}

macro_rules! connect_setters {
    ($path:tt) => {
        setters!(ConnectOptions in $path:
            credentials: Credentials,
            client_id: impl Into<String> as String,
            runtime: RuntimeKind,
            connect_timeout: Duration,
            request_timeout: Duration,
            idle_timeout: Duration,
            reconnect_backoff: Duration,
            reconnect_backoff_max: Duration,
            stream_window_bytes: u32,
        );
    };
}

impl ConnectOptions {
    connect_setters!(());
}

impl ClientBuilder {
    connect_setters!((options));
}

impl ConsumerOptions {
    setters!(ConsumerOptions in ():
        offset_reset: OffsetReset,
        buffer_bytes: usize,
        decompressed_bytes_max: usize,
        rack: impl Into<String> as String,
    );

    /// Sets the start position of one partition, instead of [`ConsumerOptions::from()`].
    #[must_use]
    pub fn partition_from(mut self, partition: PartitionId, from: OffsetSpec) -> Self {
        self.from_by_partition.retain(|(id, _)| *id != partition);
        self.from_by_partition.push((partition, from));
        self
    }
}

impl GroupOptions {
    setters!(GroupOptions in ():
        rack: impl Into<String> as String,
        client_id: impl Into<String>,
        assignor: impl Into<String> as String,
        rebalance_timeout: Duration,
        buffer_bytes: usize,
        decompressed_bytes_max: usize,
    );
}

impl TransactionalOptions {
    setters!(TransactionalOptions in (): records: ProducerOptions);
}
