//! Checks that every committed record becomes visible exactly once, and not early. It sees only
//! what producers and consumers see.

use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct Checker {
    /// The due time of each acknowledged record that is not visible yet, if it has one.
    expected: BTreeMap<u64, Option<i64>>,
    last_plain: u64,
    violation: Option<String>,
}

impl Checker {
    pub(crate) fn acknowledged(&mut self, id: u64, due: Option<i64>) {
        self.expected.insert(id, due);
    }

    /// Reports a committed record of the visible log, and the leader's clock at its append.
    pub(crate) fn consumed(&mut self, id: u64, at: i64) {
        let violation = match self.expected.remove(&id) {
            None => "is a duplicate, or was not committed",
            Some(Some(due)) if at < due => "is early",
            Some(None) if id < std::mem::replace(&mut self.last_plain, id) => "is out of order",
            Some(_) => return,
        };
        self.violation
            .get_or_insert(format!("record {id} {violation}"));
    }

    /// Returns the number of waiting records, or the first violation. Everything that is due at
    /// `now` must be visible.
    pub(crate) fn waiting(&self, now: i64) -> Result<u64, String> {
        let missing = self.expected.iter().find(|(_, due)| **due <= Some(now));
        let missing = missing.map(|(id, _)| format!("record {id} is missing"));
        let violation = self.violation.clone().or(missing);
        violation.map_or(Ok(self.expected.len() as u64), Err)
    }
}
