//! The fuzz target for the query language.

use millrace_model::batch::{BatchBuilder, BatchSpec, Header, RecordBatch};
use millrace_model::{Compression, Timestamp};

use super::Query;

/// Splits the bytes into a query and a value. Checks that neither makes the search panic, that
/// every term has a description, and that the prefilters drop no match.
///
/// # Panics
/// If one of these checks fails.
pub fn fuzz(data: &[u8]) {
    let split = data.iter().position(|byte| *byte == 0);
    let (query, value) = data.split_at(split.unwrap_or(data.len()));
    let Ok(text) = std::str::from_utf8(query) else {
        return;
    };
    let query = match Query::parse(text) {
        Ok(query) => query,
        Err(error) => {
            assert!(
                error.at <= text.len(),
                "the error position is within the text"
            );
            return;
        }
    };
    assert_eq!(query.terms().len(), query.terms.len());
    let mut builder = BatchBuilder::new();
    let header = Header {
        key: b"name",
        value: Some(value),
    };
    builder
        .append(Some(value), Some(value), [header], Timestamp(0))
        .expect("a record of this length fits");
    let spec = BatchSpec {
        compression: Compression::None,
        level: None,
        producer: None,
    };
    let batch = builder.build(&spec).expect("the batch has a record");
    let batch = RecordBatch::check(&batch).expect("the batch was just built");
    let mut scratch = millrace_model::Decompressor::new();
    let records = batch.records(&mut scratch, usize::MAX);
    for record in records
        .expect("the records are not compressed")
        .map_while(Result::ok)
    {
        let is_match = query.matches(0, &record);
        assert!(
            !is_match || query.may_match(batch.bytes()) && query.may_match_in(0),
            "the prefilter must not drop a matching record"
        );
    }
}
