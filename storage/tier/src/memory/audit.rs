//! Checks that a partition's head lists only whole objects, without gaps or overlaps.

use std::collections::BTreeSet;

use bytes::Bytes;
use millrace_model::LogId;

use super::MemoryBucket;
use crate::lookup::decode_object;
use crate::{Entry, Head, ObjectId, Trash, decode_page, keys};

/// The validated contents of a partition's directory.
#[derive(Clone, Debug, Default)]
pub struct Audit {
    /// The head, if there is one.
    pub head: Option<Head>,
    /// The frames of each data object, in offset order.
    pub frames: Vec<Bytes>,
    /// The data objects and pages that the head lists, directly or through pages.
    pub listed: BTreeSet<ObjectId>,
    /// The keys of the objects that are neither listed nor in the trash.
    pub orphans: Vec<String>,
}

impl MemoryBucket {
    /// Validates everything that a partition's head lists, without requests or faults.
    ///
    /// # Errors
    /// A description of the first violation.
    pub fn audit(&self, log: LogId) -> Result<Audit, String> {
        if let Some(key) = &self.store().reused_key {
            return Err(format!("{key} was overwritten with other bytes"));
        }
        let head = self
            .object(&keys::head(log))
            .map(|bytes| Head::decode(&bytes, log));
        let head = head
            .transpose()
            .map_err(|error| format!("the head of {log}: {error}"))?;
        let mut audit = Audit::default();
        for entry in head.iter().flat_map(|head| &head.entries) {
            self.visit(log, entry, &mut audit)?;
        }
        let mut known: BTreeSet<_> = audit.listed.iter().map(|id| id.key(log)).collect();
        known.insert(keys::head(log));
        let mut unvisited = head
            .as_ref()
            .map_or_else(Vec::new, |head| head.trash.clone());
        while let Some(trash) = unvisited.pop() {
            let key = trash.id.key(log);
            if audit.listed.contains(&trash.id) {
                return Err(format!("{key} is both listed and in the trash"));
            }
            if trash.with_children
                && let Some(bytes) = self.object(&key)
            {
                let children = decode_page(&bytes, log, trash.id)
                    .map_err(|error| format!("{key}: {error}"))?;
                unvisited.extend(children.iter().map(|entry| Trash::tree(entry.id)));
            }
            known.insert(key);
        }
        let (directory, mut orphans) = (keys::partition_directory(log) + "/", self.keys());
        orphans.retain(|key| key.starts_with(&directory) && !known.contains(key));
        Ok(Audit {
            head,
            orphans,
            ..audit
        })
    }

    fn visit(&self, log: LogId, entry: &Entry, audit: &mut Audit) -> Result<(), String> {
        let key = entry.key(log);
        let bytes = self
            .object(&key)
            .ok_or_else(|| format!("{key} is listed but missing"))?;
        let damaged = |error| format!("{key}: {error}");
        audit.listed.insert(entry.id);
        if !entry.is_page() {
            audit
                .frames
                .push(decode_object(&bytes, log, entry).map_err(damaged)?.1);
            return Ok(());
        }
        let children = decode_page(&bytes, log, entry.id).map_err(damaged)?;
        if Entry::of_page(entry.id, &children) != *entry {
            return Err(format!("{key} does not match its entry"));
        }
        children
            .iter()
            .try_for_each(|child| self.visit(log, child, audit))
    }
}
