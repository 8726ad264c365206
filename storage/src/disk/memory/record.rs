//! Records every change to a disk, so that its state after any prefix of the changes can be
//! rebuilt.

use std::path::PathBuf;

use super::names::{NodeId, Tree};
use crate::disk::Page;

/// One completed change.
#[derive(Clone, Debug)]
pub(super) enum Event {
    Create(PathBuf),
    CreateDir(PathBuf),
    Rename(PathBuf, PathBuf),
    RemoveFile(PathBuf),
    RemoveDir(PathBuf),
    Write(NodeId, u64, Page),
    Length(NodeId, u64),
}

/// An initial tree and the changes made to it since.
#[derive(Clone, Debug)]
pub(super) struct Record {
    base: Tree,
    events: Vec<Event>,
}

impl Record {
    pub(super) fn new(base: Tree) -> Self {
        Self {
            base,
            events: Vec::new(),
        }
    }

    pub(super) fn push(&mut self, event: Event) {
        self.events.push(event);
    }

    pub(super) fn len(&self) -> usize {
        self.events.len()
    }

    /// Returns the tree after the first `events` changes, all made durable.
    pub(super) fn replay(&self, events: usize) -> Tree {
        let mut tree = self.base.clone();
        for event in &self.events[..events] {
            apply(&mut tree, event);
        }
        tree.make_all_durable();
        tree
    }
}

fn apply(tree: &mut Tree, event: &Event) {
    let done = match event {
        Event::Create(path) => tree.create(path).map(drop),
        Event::CreateDir(path) => tree.create_dir(path).map(drop),
        Event::Rename(from, to) => tree.rename(from, to),
        Event::RemoveFile(path) => tree.remove_file(path),
        Event::RemoveDir(path) => tree.remove_dir(path),
        Event::Write(id, pos, page) => {
            let image = tree.image_mut(*id);
            let stamp = image.begin_write(*pos as usize, page, || false);
            image.end_write(stamp, true);
            Ok(())
        }
        Event::Length(id, len) => {
            tree.image_mut(*id).set_len(*len as usize);
            Ok(())
        }
    };
    done.expect("replaying a successful operation on the same tree succeeds");
}
