//! The objects of the memory bucket, and the effect of each request on them.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;

use super::{Faults, Requests};
use crate::{BucketError, Condition, Listing, Object, ObjectId, Version};

/// The probability that a late write takes effect before a request.
const LATE_WRITE_PROBABILITY: f64 = 0.2;

pub(super) struct Store {
    pub(super) objects: BTreeMap<String, Object>,
    pub(super) faults: Faults,
    pub(super) requests: Requests,
    /// A data object or page that was overwritten with other bytes.
    pub(super) reused_key: Option<String>,
    late_writes: Vec<LateWrite>,
    rng: Rng,
}

enum LateWrite {
    Put(String, Bytes, Condition),
    Delete(String),
}

impl Store {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            objects: BTreeMap::new(),
            faults: Faults::default(),
            requests: Requests::default(),
            reused_key: None,
            late_writes: Vec::new(),
            rng: Rng::with_seed(seed),
        }
    }

    pub(super) fn put(
        &mut self,
        key: String,
        bytes: Bytes,
        condition: Condition,
    ) -> Result<Version, BucketError> {
        self.requests.puts += 1;
        // S3 answers 409 in a race, and a client's retry fails the condition of its own write.
        let conflict =
            (condition != Condition::None && !self.faults.is_unavailable && self.rng.bool())
                .then_some(BucketError::ConditionFailed);
        self.admit()
            .map_err(|error| conflict.clone().unwrap_or(error))?;
        if self.chance(self.faults.late_writes) {
            self.late_writes.push(LateWrite::Put(key, bytes, condition));
            return Err(timeout());
        }
        let result = self.write(key, bytes, &condition);
        match self.chance(self.faults.lost_responses) {
            true => Err(conflict.unwrap_or_else(timeout)),
            false => result,
        }
    }

    pub(super) fn get(
        &mut self,
        key: &str,
        range: Option<Range<u64>>,
    ) -> Result<Object, BucketError> {
        self.requests.gets += 1;
        self.admit()?;
        let mut object = self.objects.get(key).ok_or(BucketError::NotFound)?.clone();
        if let Some(range) = range {
            let end = range.end.min(object.bytes.len() as u64);
            object.bytes = object
                .bytes
                .slice(range.start.min(end) as usize..end as usize);
        }
        if !object.bytes.is_empty() && self.chance(self.faults.damaged_reads) {
            let mut bytes = object.bytes.to_vec();
            let at = self.rng.usize(..bytes.len());
            match self.rng.bool() {
                true => bytes.truncate(at),
                false => bytes[at] ^= self.rng.u8(1..),
            }
            object.bytes = bytes.into();
        }
        Ok(object)
    }

    pub(super) fn list(&mut self, directory: &str) -> Result<Listing, BucketError> {
        self.requests.lists += 1;
        self.admit()?;
        let prefix = match directory.trim_end_matches('/') {
            "" => String::new(),
            directory => format!("{directory}/"),
        };
        let mut listing = Listing::default();
        let keys = self.objects.range(prefix.clone()..);
        for name in keys.map_while(|(key, _)| key.strip_prefix(&prefix)) {
            match name.split_once('/') {
                Some((directory, _)) => listing.directories.push(directory.to_owned()),
                None => listing.objects.push(name.to_owned()),
            }
        }
        listing.directories.dedup();
        self.rng.shuffle(&mut listing.directories);
        self.rng.shuffle(&mut listing.objects);
        Ok(listing)
    }

    pub(super) fn delete(&mut self, keys: Vec<String>) -> Result<(), BucketError> {
        self.requests.deletes += 1;
        self.admit()?;
        if self.chance(self.faults.late_writes) {
            self.late_writes
                .extend(keys.into_iter().map(LateWrite::Delete));
            return Err(timeout());
        }
        let is_partial = self.chance(self.faults.lost_responses);
        for key in keys {
            if !is_partial || self.rng.bool() {
                self.objects.remove(&key);
            }
        }
        if is_partial { Err(timeout()) } else { Ok(()) }
    }

    pub(super) fn latency(&mut self) -> Duration {
        let Range { start, end } = self.faults.latency;
        start + end.saturating_sub(start).mul_f64(self.rng.f64())
    }

    /// Applies a random late write. Returns whether there was one.
    pub(super) fn apply_late_write(&mut self) -> bool {
        if self.late_writes.is_empty() {
            return false;
        }
        match self
            .late_writes
            .swap_remove(self.rng.usize(..self.late_writes.len()))
        {
            LateWrite::Put(key, bytes, condition) => drop(self.write(key, bytes, &condition)),
            LateWrite::Delete(key) => drop(self.objects.remove(&key)),
        }
        true
    }

    fn admit(&mut self) -> Result<(), BucketError> {
        if self.faults.is_unavailable {
            return Err(timeout());
        }
        if self.chance(LATE_WRITE_PROBABILITY) {
            self.apply_late_write();
        }
        if !self.chance(self.faults.rejected) {
            return Ok(());
        }
        Err(match self.rng.u8(..3) {
            0 => BucketError::Throttled,
            1 => BucketError::Denied("the credentials have expired".to_owned()),
            _ => timeout(),
        })
    }

    fn write(
        &mut self,
        key: String,
        bytes: Bytes,
        condition: &Condition,
    ) -> Result<Version, BucketError> {
        let old = self.objects.get(&key);
        let is_met = match condition {
            Condition::None => true,
            Condition::Absent => old.is_none(),
            Condition::Matches(version) => old.is_some_and(|old| old.version == *version),
        };
        if !is_met && !self.faults.ignores_conditions {
            return Err(BucketError::ConditionFailed);
        }
        if old.is_some_and(|old| old.bytes != bytes)
            && key
                .rsplit('/')
                .next()
                .and_then(ObjectId::from_name)
                .is_some()
        {
            self.reused_key = Some(key.clone());
        }
        let object = versioned(bytes);
        self.objects.insert(key, object.clone());
        Ok(object.version)
    }

    fn chance(&mut self, probability: f64) -> bool {
        self.rng.f64() < probability
    }
}

/// As in S3, equal bytes have equal entity tags.
pub(super) fn versioned(bytes: Bytes) -> Object {
    let mut hasher = DefaultHasher::new();
    hasher.write(&bytes);
    let version = Version {
        e_tag: Some(format!("{:x}", hasher.finish())),
        generation: None,
    };
    Object { bytes, version }
}

fn timeout() -> BucketError {
    BucketError::Unavailable("the request timed out".to_owned())
}
