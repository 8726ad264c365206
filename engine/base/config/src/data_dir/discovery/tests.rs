#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use millrace_model::{
    BatchBuilder, BatchSpec, ClusterId, FrameHeader, Header, Offset, PartitionId, Timestamp,
    TopicId, frame_for_batch,
};
use millrace_replication::cluster::NO_LOGS;
use millrace_storage::JournaledLog;

use super::*;
use crate::data_dir::meta::{META, META_COPY};
use crate::data_dir::{DataDir, DirectoryIndex, JournalLogs};

/// A broker whose directories `a` and `b` have the partitions 0 and 1.
struct Disks {
    root: tempfile::TempDir,
    ids: Vec<DirectoryId>,
    mounts: Option<MountTable>,
    has_peers: bool,
}

fn log(partition: u32) -> LogId {
    LogId {
        topic: TopicId([1; 16]),
        partition: PartitionId(partition),
    }
}

/// Returns the first frame of partition 1, with this append time.
fn frame(appended_at: i64) -> Vec<u8> {
    frame_with(0, appended_at, 1)
}

/// Returns a frame that compaction has emptied, and merged with a later one.
fn emptied_frame() -> Vec<u8> {
    frame_with(0, 9, 0)
}

fn frame_with(offset: u64, appended_at: i64, record_count: u32) -> Vec<u8> {
    let (mut builder, headers) = (BatchBuilder::new(), [] as [Header<'_>; 0]);
    builder
        .append(None, Some(b"value"), headers, Timestamp(0))
        .unwrap();
    let batch = builder.build(&BatchSpec::default()).unwrap();
    let (mut frame, seed) = (
        frame_for_batch(log(1), &batch).unwrap(),
        log(1).checksum_seed(),
    );
    let mut header = FrameHeader::parse(&frame, seed).unwrap();
    (header.append_timestamp, header.record_count) = (Timestamp(appended_at), record_count);
    header.base_offset = Offset(offset);
    let sealed = header.seal(seed);
    frame[..sealed.len()].copy_from_slice(&sealed);
    frame
}

/// Writes the `log-start` file of a log that has no deleted segments.
fn store_start(folder: &Path, offset: u64) {
    let fields = [48, offset, u64::MAX, u64::MAX, 0].map(u64::to_le_bytes);
    let body = fields.as_flattened();
    let checksum = crc32c::crc32c_append(log(1).checksum_seed(), body).to_le_bytes();
    let mut copy = [b"MRS1", &checksum, body].concat();
    copy.resize(4096, 0);
    fs::write(folder.join("log-start"), copy.repeat(2)).unwrap();
}

fn failures(opened: &DataDir) -> Vec<Option<Retirement>> {
    let failed = opened
        .directories()
        .all()
        .iter()
        .filter(|it| it.failure().is_some());
    failed.map(|it| it.retirement()).collect()
}

impl Disks {
    fn new() -> Self {
        let mut disks = Self {
            root: tempfile::tempdir().unwrap(),
            ids: Vec::new(),
            mounts: None,
            has_peers: true,
        };
        drop(disks.open("a", &[]).unwrap());
        disks.create("a", 0);
        let opened = disks.open("a b", &[]).unwrap();
        let set = opened.directories();
        assert_eq!(set.directory_of(log(0)), Some(DirectoryIndex(0)));
        assert_ne!(opened.previous_broker_epoch(), Some(NO_LOGS));
        set.assign(log(1), DirectoryIndex(1));
        set.save().unwrap();
        disks.create("b", 1);
        disks.ids = set.all().iter().map(|it| it.id().unwrap()).collect();
        disks
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn create(&self, name: &str, partition: u32) -> PathBuf {
        let path = self.path(&format!("{name}/logs/{}", log(partition)));
        fs::create_dir_all(&path).unwrap();
        path
    }

    fn unmount(&self, name: &str) {
        fs::rename(self.path(name), self.path("away")).unwrap();
        fs::create_dir(self.path(name)).unwrap();
    }

    fn open(&self, names: &str, lost: &[DirectoryId]) -> Result<DataDir, DataDirError> {
        let log_dirs: &Vec<_> = &names.split(' ').map(|it| self.path(it)).collect();
        let settings = DirectorySettings {
            log_dirs,
            lost,
            timeout: Duration::from_secs(300),
            has_peers: self.has_peers,
            mounts: self.mounts.as_ref(),
        };
        let opened = DataDir::open_all(
            &log_dirs[0],
            BrokerId(1),
            Some(ClusterId([1; 16])),
            &settings,
        )?;
        opened.directories().dispose_of_copies(&BTreeSet::new())?;
        Ok(opened)
    }

    fn assert_rejected(&self, names: &str, lost: &[DirectoryId], part: &str) {
        let error = self.open(names, lost).unwrap_err().to_string();
        assert!(error.contains(part), "{error}");
    }
}

#[test]
fn an_empty_path_is_formatted_only_if_no_directory_is_missing() {
    let disks = Disks::new();
    disks.unmount("b");
    assert_eq!(failures(&disks.open("a b", &[]).unwrap()), [None]);
    assert_eq!(failures(&disks.open("a typo", &[]).unwrap()), [None, None]);
    assert_eq!(
        failures(&disks.open("a", &[]).unwrap()),
        [Some(Retirement::Removed)]
    );
    assert_eq!(fs::read_dir(disks.path("b")).unwrap().count(), 0);
    assert!(!disks.path("typo").exists());
    let moved = disks.open("a c away", &[]).unwrap();
    assert_eq!(failures(&moved), []);
    let index = moved.directories().directory_of(log(1)).unwrap();
    assert_eq!(
        moved.directories().all()[usize::from(index.0)].path(),
        disks.path("away")
    );
}

#[test]
fn a_lost_directory_is_replaced_and_cannot_return() {
    let disks = Disks::new();
    let lost = &disks.ids[1..];
    disks.assert_rejected("a b", lost, "is intact");
    disks.unmount("b");
    let opened = disks.open("a b", lost).unwrap();
    assert_eq!(failures(&opened), [Some(Retirement::Lost)]);
    opened.directories().assign(log(1), DirectoryIndex(1));
    opened.directories().save().unwrap();
    drop(opened);
    assert_eq!(failures(&disks.open("a b", lost).unwrap()), []);
    disks.assert_rejected("a b away", &[], "outdated");
}

#[test]
fn the_metadata_directory_is_replaced_only_on_request() {
    let disks = Disks::new();
    disks.assert_rejected("b a", &[], "does not hold the metadata");
    disks.assert_rejected("c a", &[], "holds cluster metadata");
    disks.unmount("a");
    disks.assert_rejected("a b", &[], &format!("lost.log.dirs={}", disks.ids[0]));
    assert!(!disks.path("a").join(META).exists());
    assert_eq!(
        disks
            .open("a b", &disks.ids[..1])
            .unwrap()
            .previous_broker_epoch(),
        Some(NO_LOGS)
    );
    let opened = disks.open("a b", &[]).unwrap();
    assert_eq!(opened.directories().partitions(), [log(1)]);
}

#[test]
fn a_rebuilt_table_means_lost_logs_until_the_broker_has_registered() {
    let disks = Disks::new();
    let table = disks.path("a/placement");
    fs::write(
        &table,
        fs::read_to_string(&table).unwrap().replace(" 1\n", " 2\n"),
    )
    .unwrap();
    disks.assert_rejected("a b", &[], "is damaged");
    fs::remove_file(table).unwrap();
    disks.assert_rejected("a b c", &[], "table is lost");
    drop(disks.open("a b", &[]).unwrap());
    let opened = disks.open("a b", &[]).unwrap();
    assert_eq!(opened.previous_broker_epoch(), Some(NO_LOGS));
    assert_eq!(
        opened.directories().directory_of(log(1)),
        Some(DirectoryIndex(1))
    );
    opened.directories().clear_rebuilt();
    opened.directories().save().unwrap();
    drop(opened);
    assert_eq!(
        disks.open("a b", &[]).unwrap().previous_broker_epoch(),
        None
    );
}

#[test]
fn a_rebuilt_table_needs_every_directory_that_is_not_lost() {
    let disks = Disks::new();
    let is_complete = |names, lost| {
        let opened = disks.open(names, lost).unwrap();
        opened.directories().check_complete().is_ok()
    };
    assert!(is_complete("a", &[]));
    fs::remove_file(disks.path("a/placement")).unwrap();
    fs::remove_dir(disks.create("b", 1)).unwrap();
    assert!(is_complete("a b", &[]));
    disks.unmount("b");
    assert!(!is_complete("a b", &[]));
    assert!(!is_complete("a", &[]));
    assert!(is_complete("a b", &disks.ids[1..]));
}

#[test]
fn an_unlisted_directory_whose_logs_have_no_folders_is_rejected() {
    let disks = Disks::new();
    fs::rename(disks.create("b", 1), disks.path("b/logs/postponed")).unwrap();
    fs::remove_file(disks.path("a/placement")).unwrap();
    let opened = disks.open("a", &[]).unwrap();
    opened.directories().clear_rebuilt();
    opened.directories().save().unwrap();
    drop(opened);
    disks.assert_rejected("a b", &[], "does not list it");
}

#[test]
fn superseded_copies_and_unfinished_journals_are_removed() {
    let disks = Disks::new();
    let (copy, original) = (disks.create("a", 1), disks.create("b", 1));
    let journals =
        ["a/journal/2000.new", "b/journal/2001.new", "b/journal/2000"].map(|it| disks.path(it));
    for journal in &journals {
        fs::create_dir_all(journal.parent().unwrap()).unwrap();
        fs::write(journal, "").unwrap();
    }
    drop(disks.open("a", &[]).unwrap());
    assert!(copy.exists(), "the original was not seen");
    let _opened = disks.open("a b", &[]).unwrap();
    assert!(!copy.exists() && original.exists());
    assert_eq!(journals.map(|it| it.exists()), [false, false, true]);
    assert!(
        DataDir::probe(&disks.path("b")).is_err(),
        "every directory is locked"
    );
}

#[test]
fn a_copy_with_later_records_is_not_removed() {
    let disks = Disks::new();
    let (moved, original) = (disks.create("a", 1), disks.create("b", 1));
    let segment = "00000000000000000000.log";
    fs::write(moved.join(segment), [&[0; 64][..], &frame(1)].concat()).unwrap();
    fs::write(original.join(segment), [0; 4096]).unwrap();
    disks.assert_rejected("a b", &[], "has later records");
    fs::remove_dir_all(original).unwrap();
    let opened = disks.open("a b", &[]).unwrap();
    let directory = opened.directories().directory_of(log(1));
    assert!(directory == Some(DirectoryIndex(0)) && moved.exists());
}

#[test]
fn a_copy_with_other_records_is_not_removed() {
    let disks = Disks::new();
    let segment = |name| disks.create(name, 1).join("00000000000000000000.log");
    let (other, recorded) = (segment("a"), segment("b"));
    fs::write(&other, frame(1)).unwrap();
    fs::write(&recorded, frame(2)).unwrap();
    disks.assert_rejected("a b", &[], "has other records");
    fs::write(&recorded, frame(1)).unwrap();
    drop(disks.open("a b", &[]).unwrap());
    assert!(!other.exists());
}

#[test]
fn a_copy_that_cannot_be_compared_is_set_aside() {
    let disks = Disks::new();
    let segment = |name, base: u64| disks.create(name, 1).join(format!("{base:020}.log"));
    let kept = |serial| disks.path(&format!("a/set-aside/{serial}/{}", log(1)));
    let start = || {
        let other = segment("a", 0);
        fs::write(&other, frame(1)).unwrap();
        assert_eq!(failures(&disks.open("a b", &[]).unwrap()), []);
        assert!(!other.exists());
    };
    fs::write(segment("b", 0), emptied_frame()).unwrap();
    for serial in 0..2 {
        start();
        let file = kept(serial).join("00000000000000000000.log");
        assert_eq!(fs::read(file).unwrap(), frame(1));
    }

    // Without a stored start after that offset, the first segment may be evicted or lost.
    let recorded = disks.create("b", 1);
    fs::rename(segment("b", 0), segment("b", 7)).unwrap();
    start();
    fs::write(recorded.join("log-start"), "damaged").unwrap();
    start();
    store_start(&recorded, 0);
    start();
    assert!(kept(4).exists());

    store_start(&recorded, 7);
    start();
    assert!(!kept(5).exists());
}

#[test]
fn a_copy_is_set_aside_if_its_last_segment_has_data_but_no_valid_frame() {
    for (base, byte) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let disks = Disks::new();
        let segment = |name, base: u64| disks.create(name, 1).join(format!("{base:020}.log"));
        fs::write(segment("a", 0), frame(1)).unwrap();
        fs::write(segment("b", 0), frame(1)).unwrap();
        fs::write(segment("a", base), [&[0; 1 << 17][..], &[byte]].concat()).unwrap();
        drop(disks.open("a b", &[]).unwrap());
        assert_eq!(disks.path("a/set-aside").exists(), byte != 0);
        assert!(!disks.path(&format!("a/logs/{}", log(1))).exists());
    }
}

#[test]
fn a_copy_with_an_unreadable_segment_is_set_aside() {
    let disks = Disks::new();
    let segment = |name, base: u64| disks.create(name, 1).join(format!("{base:020}.log"));
    fs::write(segment("a", 0), frame(1)).unwrap();
    fs::write(segment("b", 0), frame(1)).unwrap();
    fs::create_dir(segment("a", 1)).unwrap();
    drop(disks.open("a b", &[]).unwrap());
    assert!(disks.path(&format!("a/set-aside/0/{}", log(1))).exists());
}

#[test]
fn a_copy_that_diverges_after_its_first_batch_is_not_removed() {
    // The append time of the second batch in the recorded directory, and the base of its segment.
    for (appended_at, base, is_kept) in [(2, 0, false), (3, 0, true), (2, 1, false), (3, 1, true)] {
        let mut disks = Disks::new();
        let segment = |name, base: usize| disks.create(name, 1).join(format!("{base:020}.log"));
        let frames = |at| [frame(1), frame_with(1, at, 1), frame_with(2, 4, 1)];
        fs::write(segment("a", 0), frames(2)[..2].concat()).unwrap();
        fs::write(segment("b", base), frames(appended_at)[base..].concat()).unwrap();
        if is_kept {
            disks.has_peers = false;
            disks.assert_rejected("a b", &[], "has other records");
            disks.has_peers = true;
        }
        drop(disks.open("a b", &[]).unwrap());
        assert_eq!(disks.path("a/set-aside").exists(), is_kept);
        assert!(!disks.path(&format!("a/logs/{}", log(1))).exists());
    }
}

#[test]
fn journaled_records_that_a_follower_has_truncated_are_set_aside() {
    // After the move, the follower truncated the batch, and may have replaced it.
    for (current, has_peers) in [(vec![], true), (frame(2), true), (frame(2), false)] {
        let mut disks = Disks::new();
        disks.has_peers = has_peers;
        let segment = |name| disks.create(name, 1).join("00000000000000000000.log");
        fs::write(segment("b"), current).unwrap();
        let opened = disks.open("a b", &[]).unwrap();
        let set = opened.directories();
        let unproven = set.place_journal_logs(&[journal(1, true), JournalLogs::new()]);
        // The journal is drained.
        fs::write(segment("a"), frame(1)).unwrap();
        assert_eq!(set.dispose_of_copies(&unproven.unwrap()).is_ok(), has_peers);
        assert_eq!(disks.path("a/set-aside").exists(), has_peers);
    }
}

fn journal(appended_at: i64, has_first_batch: bool) -> JournalLogs {
    let last = FrameHeader::parse(&frame(appended_at), log(1).checksum_seed()).ok();
    let journaled = JournaledLog {
        has_first_batch,
        last,
    };
    JournalLogs::from([(log(1), journaled)])
}

#[test]
fn journaled_records_stay_while_the_recorded_directory_is_offline() {
    for (is_whole, has_folder) in [(false, false), (true, false), (false, true), (true, true)] {
        let disks = Disks::new();
        let folder = has_folder.then(|| disks.create("a", 1));
        disks.unmount("b");
        let opened = disks.open("a b", &[]).unwrap();
        let set = opened.directories();
        let journals = [journal(1, is_whole), JournalLogs::new()];
        let unproven = set.place_journal_logs(&journals).unwrap();
        assert_eq!(unproven.contains(&log(1)), is_whole || has_folder);
        set.dispose_of_copies(&unproven).unwrap();
        assert!(folder.is_none_or(|it| it.exists()));
        assert_eq!(set.directory_of(log(1)), Some(DirectoryIndex(1)));
    }
}

#[test]
fn journaled_records_yield_only_to_their_successor() {
    let runs = |at: Option<i64>| at.map(|at| journal(at, true)).unwrap_or_default();
    // The segment and the journal of `b`, which the table names, and the expected directory.
    let cases = [
        (None, None, Some(0)),
        (Some((0, frame(1))), None, Some(1)),
        (Some((7, Vec::new())), None, Some(1)),
        (None, Some(1), None),
        (Some((0, frame(2))), None, None),
        (Some((0, Vec::new())), None, None),
        (Some((0, emptied_frame())), None, None),
        (None, Some(2), None),
    ];
    for (case, (segment, journaled, expected)) in cases.into_iter().enumerate() {
        let disks = Disks::new();
        let folder = disks.create("b", 1);
        match segment {
            Some((base, bytes)) => {
                store_start(&folder, base);
                fs::write(folder.join(format!("{base:020}.log")), bytes)
            }
            None => fs::remove_dir(folder),
        }
        .unwrap();
        let opened = disks.open("a b", &[]).unwrap();
        let set = opened.directories();
        let unproven = set.place_journal_logs(&[runs(Some(1)), runs(journaled)]);
        let directory = set.directory_of(log(1)).map(|it| it.0);
        let is_drained = unproven.unwrap().contains(&log(1));
        assert_eq!(directory.filter(|_| !is_drained), expected, "case {case}");
    }
}

#[test]
fn each_copy_of_the_meta_file_repairs_the_other() {
    let disks = Disks::new();
    type Corruption = fn(Vec<u8>) -> Option<Vec<u8>>;
    let corruptions: [Corruption; 5] = [
        |text| {
            Some(
                text.iter()
                    .map(|it| if *it == b'5' { b'4' } else { *it })
                    .collect(),
            )
        },
        |text| Some(vec![0xff; text.len()]),
        |text| Some(text[..text.len() / 2].to_vec()),
        |_| Some(Vec::new()),
        |_| None,
    ];
    let mut epoch = disks.open("a b", &[]).unwrap().epoch();
    for damage in corruptions {
        for name in [META, META_COPY] {
            for path in ["a", "b"].map(|it| disks.path(it).join(name)) {
                match damage(fs::read(&path).unwrap()) {
                    Some(bytes) => fs::write(path, bytes).unwrap(),
                    None => fs::remove_file(path).unwrap(),
                }
            }
            let opened = disks.open("a b", &[]).unwrap();
            assert!(opened.epoch() > epoch && failures(&opened).is_empty());
            epoch = opened.epoch();
        }
    }
}

#[test]
fn a_mount_point_without_its_disk_is_not_formatted() {
    let mut disks = Disks::new();
    let fstab = ["a", "b", "c"].map(|it| format!("LABEL={it} {} xfs\n", disks.path(it).display()));
    disks.mounts = Some(MountTable::parse(
        &fstab.concat(),
        "1 0 8:1 / / rw - ext4 root rw",
    ));
    assert_eq!(
        failures(&disks.open("a b", &[]).unwrap()),
        [],
        "existing data is not affected"
    );
    for names in ["c", "c/data new", "new c", "a b c"] {
        disks.assert_rejected(names, &[], "nothing is mounted");
    }
    assert!(!disks.path("c").exists() && !disks.path("new").join(META).exists());
    disks.unmount("b");
    assert_eq!(failures(&disks.open("a b", &[]).unwrap()), [None]);
    disks.assert_rejected("a b", &disks.ids[1..], "nothing is mounted");
    assert_eq!(
        disks.open("new", &[]).unwrap().previous_broker_epoch(),
        Some(NO_LOGS)
    );
}
