//! Compares the records read from a partition with the ledger. The checker knows nothing of
//! brokers, clients or files, and trusts only the ledger.
//!
//! For each partition, regardless of any kills:
//! - offsets are contiguous from the log start to the end;
//! - every record was sent by a lane of this partition and has the value that was sent;
//! - no record appears twice;
//! - the records of a lane are in the order in which they were sent;
//! - every record that was acknowledged before the read began is present at the acknowledged
//!   offset.

use std::collections::HashMap;
use std::fmt;

use millrace_model::Offset;

use super::ledger::{Ack, Ledger, RecordId, fingerprint};

/// A record that was read back, reduced to what the check needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadRecord {
    /// The record's offset.
    pub offset: Offset,
    /// The ID in the value, or `None` if the value is too short.
    pub id: Option<RecordId>,
    /// The [`fingerprint`] of the value.
    pub fingerprint: u64,
}

impl ReadRecord {
    /// Creates a record from its offset and value.
    #[must_use]
    pub fn new(offset: Offset, value: &[u8]) -> Self {
        Self {
            offset,
            id: RecordId::from_value(value),
            fingerprint: fingerprint(value),
        }
    }
}

/// A violated guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    /// An offset is missing or repeated.
    NotContiguous {
        /// The expected offset.
        expected: Offset,
        /// The actual offset.
        actual: Offset,
    },
    /// The record was never sent to this partition.
    Foreign {
        /// The record's offset.
        offset: Offset,
    },
    /// The value is not what was sent.
    Altered {
        /// The record.
        id: RecordId,
        /// The record's offset.
        offset: Offset,
    },
    /// The record appears twice.
    Duplicate {
        /// The record.
        id: RecordId,
        /// The offset of the first copy.
        first: Offset,
        /// The offset of the second copy.
        second: Offset,
    },
    /// The record appears after one that its lane sent later.
    OutOfOrder {
        /// The record.
        id: RecordId,
        /// The record's offset.
        offset: Offset,
        /// The number of the preceding record of the same lane.
        after: u64,
    },
    /// An acknowledged record is missing.
    Lost {
        /// The record.
        id: RecordId,
        /// The acknowledgement.
        ack: Ack,
    },
    /// The record is not at its acknowledged offset.
    Moved {
        /// The record.
        id: RecordId,
        /// The acknowledged offset.
        acked_at: Offset,
        /// The actual offset.
        actual: Offset,
    },
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |id: &RecordId| format!("record {} of lane {}", id.number, id.lane);
        match self {
            Self::NotContiguous {
                expected,
                actual: found,
            } => {
                write!(f, "found offset {found}, expected {expected}")
            }
            Self::Foreign { offset } => write!(f, "the record at offset {offset} was never sent"),
            Self::Altered { id, offset } => {
                write!(
                    f,
                    "{} at offset {offset} differs from the value that was sent",
                    describe(id)
                )
            }
            Self::Duplicate { id, first, second } => {
                write!(
                    f,
                    "{} is at offset {first} and again at {second}",
                    describe(id)
                )
            }
            Self::OutOfOrder { id, offset, after } => {
                write!(
                    f,
                    "{} at offset {offset} follows record {after}",
                    describe(id)
                )
            }
            Self::Lost {
                id,
                ack: Ack::At(offset),
            } => {
                write!(
                    f,
                    "{} was acknowledged at offset {offset} and is lost",
                    describe(id)
                )
            }
            Self::Lost { id, .. } => write!(f, "{} was acknowledged and is lost", describe(id)),
            Self::Moved {
                id,
                acked_at,
                actual: found,
            } => write!(
                f,
                "{} was acknowledged at offset {acked_at} but is at {found}",
                describe(id)
            ),
        }
    }
}

/// Returns all violations in one partition. `before` and `after` are the ledger before and after
/// the read, and `read` is the whole partition from `start`, in read order.
#[must_use]
pub fn check(
    partition: usize,
    before: &Ledger,
    after: &Ledger,
    start: Offset,
    read: &[ReadRecord],
) -> Vec<Violation> {
    let mut violations = Vec::new();
    let offsets = check_stored(partition, after, start, read, &mut violations);
    check_acknowledged(partition, before, after, &offsets, &mut violations);
    violations
}

fn check_stored(
    partition: usize,
    after: &Ledger,
    start: Offset,
    read: &[ReadRecord],
    violations: &mut Vec<Violation>,
) -> HashMap<RecordId, Offset> {
    let mut offsets = HashMap::with_capacity(read.len());
    let mut last_of_lane: HashMap<u32, u64> = HashMap::new();
    let mut expected = start;
    for record in read {
        let offset = record.offset;
        if offset != expected {
            violations.push(Violation::NotContiguous {
                expected,
                actual: offset,
            });
        }
        expected = offset.plus(1);
        let sent = record.id.and_then(|id| Some((id, after.record(id)?)));
        let Some((id, sent)) =
            sent.filter(|(id, _)| after.lanes[id.lane as usize].partition == partition)
        else {
            violations.push(Violation::Foreign { offset });
            continue;
        };
        if sent.fingerprint != record.fingerprint {
            violations.push(Violation::Altered { id, offset });
        }
        if let Some(first) = offsets.insert(id, offset) {
            violations.push(Violation::Duplicate {
                id,
                first,
                second: offset,
            });
        } else if let Some(last) = last_of_lane.insert(id.lane, id.number)
            && last > id.number
        {
            violations.push(Violation::OutOfOrder {
                id,
                offset,
                after: last,
            });
        }
    }
    offsets
}

fn check_acknowledged(
    partition: usize,
    before: &Ledger,
    after: &Ledger,
    offsets: &HashMap<RecordId, Offset>,
    violations: &mut Vec<Violation>,
) {
    let ack_in = |ledger: &Ledger, id| ledger.record(id).map_or(Ack::Pending, |sent| sent.ack);
    for (lane, records) in (0..)
        .zip(&after.lanes)
        .filter(|(_, lane)| lane.partition == partition)
    {
        for number in 0..records.sent.len() as u64 {
            let id = RecordId { lane, number };
            match (offsets.get(&id), ack_in(before, id), ack_in(after, id)) {
                (None, Ack::Pending, _) => {}
                (None, ack, _) => violations.push(Violation::Lost { id, ack }),
                (Some(&offsets), _, Ack::At(acked_at)) if offsets != acked_at => {
                    violations.push(Violation::Moved {
                        id,
                        acked_at,
                        actual: offsets,
                    });
                }
                (Some(_), _, _) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(lane: u32, number: u64) -> RecordId {
        RecordId { lane, number }
    }

    /// Returns a ledger with two lanes into partition 0 and one into partition 1, and the contents
    /// of partition 0. All records are acknowledged except the last one of lane 0.
    fn history() -> (Ledger, Vec<ReadRecord>) {
        let mut ledger = Ledger::default();
        let mut read = Vec::new();
        for partition in [0, 0, 1] {
            ledger.open_lane(partition);
        }
        for number in 0..6 {
            for lane in 0..3 {
                let id = id(lane, number);
                let value = id.value(b"noise");
                ledger.record_send(id, &value);
                let offset = if lane == 2 {
                    Offset(number)
                } else {
                    Offset(read.len() as u64)
                };
                if lane < 2 {
                    read.push(ReadRecord::new(offset, &value));
                }
                if (lane, number) != (0, 5) {
                    ledger.record_ack(id, Some(offset));
                }
            }
        }
        (ledger, read)
    }

    fn violations(ledger: &Ledger, read: &[ReadRecord]) -> Vec<Violation> {
        check(0, ledger, ledger, Offset(0), read)
    }

    /// Makes the offsets contiguous again after a record was removed or added.
    fn renumber(read: &mut [ReadRecord]) {
        for (offset, record) in (0..).zip(read) {
            record.offset = Offset(offset);
        }
    }

    #[test]
    fn an_intact_partition_passes_with_or_without_unacknowledged_records() {
        let (ledger, mut read) = history();
        assert_eq!(violations(&ledger, &read), []);
        assert_eq!(ledger.acknowledged(), 17);
        let last_two = read.split_off(read.len() - 2);
        assert_eq!(last_two[0].id, Some(id(0, 5)));
        let ack = Ack::At(Offset(11));
        assert_eq!(
            violations(&ledger, &read),
            [Violation::Lost { id: id(1, 5), ack }]
        );
    }

    #[test]
    fn a_loss_is_detected_when_later_offsets_shift() {
        let (ledger, mut read) = history();
        let lost = read.remove(4);
        renumber(&mut read);
        let reported = violations(&ledger, &read);
        assert!(reported.contains(&Violation::Lost {
            id: lost.id.unwrap(),
            ack: Ack::At(Offset(4))
        }));
        assert!(
            reported
                .iter()
                .any(|v| matches!(v, Violation::Moved { .. }))
        );
    }

    #[test]
    fn a_hole_is_reported_as_a_gap_and_a_loss() {
        let (ledger, mut read) = history();
        read.remove(4);
        let reported = violations(&ledger, &read);
        assert!(reported.contains(&Violation::NotContiguous {
            expected: Offset(4),
            actual: Offset(5)
        }));
        assert!(reported.contains(&Violation::Lost {
            id: id(0, 2),
            ack: Ack::At(Offset(4))
        }));
    }

    #[test]
    fn a_duplicate_of_an_unacknowledged_record_is_detected() {
        let (ledger, mut read) = history();
        let unacknowledged = read[10];
        assert_eq!(unacknowledged.id, Some(id(0, 5)));
        read.push(ReadRecord {
            offset: Offset(12),
            ..unacknowledged
        });
        let (first, second) = (Offset(10), Offset(12));
        assert_eq!(
            violations(&ledger, &read),
            [Violation::Duplicate {
                id: id(0, 5),
                first,
                second
            }]
        );
    }

    #[test]
    fn a_swap_within_a_lane_is_reported_as_reordering() {
        let (mut ledger, mut read) = history();
        read.swap(2, 6);
        renumber(&mut read);
        assert!(
            violations(&ledger, &read)
                .iter()
                .any(|v| matches!(v, Violation::Moved { .. }))
        );
        // The order is checked even without acknowledgements.
        for sent in ledger.lanes.iter_mut().flat_map(|lane| &mut lane.sent) {
            sent.ack = Ack::Pending;
        }
        let reported = violations(&ledger, &read);
        let (id, offset) = (id(0, 2), Offset(4));
        assert!(
            reported.contains(&Violation::OutOfOrder {
                id,
                offset,
                after: 3
            }),
            "{reported:?}"
        );
    }

    #[test]
    fn altered_and_foreign_records_are_detected() {
        let (ledger, mut read) = history();
        read[3].fingerprint ^= 1;
        let other_partition = id(2, 0).value(b"noise");
        read.push(ReadRecord::new(Offset(12), &other_partition));
        read.push(ReadRecord::new(Offset(13), b"short"));
        read.push(ReadRecord::new(Offset(14), &id(9, 9).value(b"")));
        assert_eq!(
            violations(&ledger, &read),
            [
                Violation::Altered {
                    id: id(1, 1),
                    offset: Offset(3)
                },
                Violation::Foreign { offset: Offset(12) },
                Violation::Foreign { offset: Offset(13) },
                Violation::Foreign { offset: Offset(14) },
            ]
        );
    }

    #[test]
    fn records_acknowledged_during_a_read_may_be_missing_but_not_moved() {
        let (after, mut read) = history();
        let mut before = after.clone();
        before.lanes[1].sent[5].ack = Ack::Pending;
        let last = read.pop().unwrap();
        assert_eq!(check(0, &before, &after, Offset(0), &read), []);
        read.push(ReadRecord {
            offset: Offset(12),
            ..last
        });
        let reported = check(0, &before, &after, Offset(0), &read);
        let (acked_at, actual) = (Offset(11), Offset(12));
        assert!(reported.contains(&Violation::Moved {
            id: id(1, 5),
            acked_at,
            actual
        }));
    }

    #[test]
    fn a_record_acknowledged_without_an_offset_must_exist_at_some_offset() {
        let (mut ledger, mut read) = history();
        ledger.record_ack(id(1, 5), None);
        assert_eq!(violations(&ledger, &read), []);
        read.pop();
        let ack = Ack::UnknownOffset;
        assert_eq!(
            violations(&ledger, &read),
            [Violation::Lost { id: id(1, 5), ack }]
        );
    }

    #[test]
    fn an_emptied_partition_reports_all_records_as_lost() {
        let (ledger, _) = history();
        assert_eq!(violations(&ledger, &[]).len(), 11);
    }
}
