//! The vote file never silently loses a saved vote.

use duramen_env::{CrashMode, DiskCall, Fault, RealDisk, SimDisk};
use openraft::vote::leader_id_std::LeaderId;

use super::*;
use crate::limits;
use crate::version::is_newer;

const OWNER: Owner = Owner { cluster: ClusterId::from_bytes([1; 16]), node: NodeId::new(11) };

/// The position of a record.
fn record_at(number: u64) -> usize {
    usize::try_from(HEAD_BYTES + number * RECORD_BYTES).unwrap()
}

fn open(dir: &Path) -> Result<HardState, HardStateError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    HardState::open(&disk, dir, OWNER, false, Tasks::inline())
}

fn vote(term: u64) -> Vote {
    Vote { leader_id: LeaderId { term, voted_for: 1 }, committed: false }
}

fn add(state: &HardState, term: u64) {
    state.shared.add(GroupId::Metadata, ReplicaId::new(1), Some(vote(term)));
}

#[tokio::test]
async fn saved_vote_survives_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let replica = ReplicaId::new(4);
    let state = open(dir.path()).unwrap();
    for term in 1..=3 {
        state.save(GroupId::Metadata, replica, vote(term)).await.unwrap();
    }
    drop(state);
    let state = open(dir.path()).unwrap();
    assert_eq!(state.get(GroupId::Metadata, replica), Some(vote(3)));
    assert_eq!(state.get(GroupId::Metadata, ReplicaId::new(5)), None);
}

#[tokio::test]
async fn compaction_keeps_the_live_votes() {
    let dir = tempfile::tempdir().unwrap();
    let state = open(dir.path()).unwrap();
    let last = COMPACT_RECORDS_MIN + 10;
    for term in 1..=last {
        add(&state, term);
    }
    state.commit.synced().await.unwrap();
    drop(state);
    let len = std::fs::metadata(dir.path().join(FILE)).unwrap().len();
    assert!(len < COMPACT_RECORDS_MIN * RECORD_BYTES, "{len} bytes");
    let state = open(dir.path()).unwrap();
    assert_eq!(state.get(GroupId::Metadata, ReplicaId::new(1)), Some(vote(last)));
}

async fn three_saved(dir: &Path) {
    let state = open(dir).unwrap();
    for term in 1..=3 {
        state.save(GroupId::Metadata, ReplicaId::new(1), vote(term)).await.unwrap();
    }
}

#[tokio::test]
async fn damaged_durable_record_is_a_lost_vote() {
    let dir = tempfile::tempdir().unwrap();
    three_saved(dir.path()).await;
    let path = dir.path().join(FILE);
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[record_at(1) + 33] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let error = open(dir.path()).unwrap_err();
    assert!(matches!(error, HardStateError::LostVote { record: 1, .. }), "{error}");
}

#[tokio::test]
async fn damaged_last_record_is_a_lost_vote() {
    let dir = tempfile::tempdir().unwrap();
    three_saved(dir.path()).await;
    let path = dir.path().join(FILE);
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[record_at(2) + 40] ^= 0x10;
    std::fs::write(&path, bytes).unwrap();
    assert!(matches!(open(dir.path()), Err(HardStateError::LostVote { record: 2, .. })));
}

#[tokio::test]
async fn unwritten_last_record_is_not_a_loss() {
    let dir = tempfile::tempdir().unwrap();
    three_saved(dir.path()).await;
    let state = open(dir.path()).unwrap();
    let (group, replica) = (GroupId::Metadata, ReplicaId::new(1));
    let record = Record { group, replica, vote: Some(vote(4)), durable: 0 };
    lock(&state.shared.file).append(record).unwrap();
    drop(state);
    let path = dir.path().join(FILE);
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[record_at(3)..record_at(4)].fill(0);
    std::fs::write(&path, bytes).unwrap();
    let state = open(dir.path()).unwrap();
    assert_eq!(state.get(GroupId::Metadata, ReplicaId::new(1)), Some(vote(3)));
    state.save(GroupId::Metadata, ReplicaId::new(1), vote(9)).await.unwrap();
    drop(state);
    let state = open(dir.path()).unwrap();
    assert_eq!(state.get(GroupId::Metadata, ReplicaId::new(1)), Some(vote(9)));
}

#[tokio::test]
async fn zeroed_or_truncated_last_record_is_a_lost_vote() {
    let dir = tempfile::tempdir().unwrap();
    three_saved(dir.path()).await;
    let path = dir.path().join(FILE);
    let bytes = std::fs::read(&path).unwrap();
    let mut zeroed = bytes.clone();
    zeroed[record_at(2)..].fill(0);
    for damaged in [&zeroed[..], &bytes[..record_at(2)], &bytes[..512], &[]] {
        std::fs::write(&path, damaged).unwrap();
        assert!(matches!(open(dir.path()), Err(HardStateError::LostVote { .. })));
    }
}

#[tokio::test]
async fn one_damaged_slot_of_the_head_is_repaired() {
    let dir = tempfile::tempdir().unwrap();
    three_saved(dir.path()).await;
    let path = dir.path().join(FILE);
    let bytes = std::fs::read(&path).unwrap();
    for slot in [0, 512] {
        let mut damaged = bytes.clone();
        damaged[slot + 9] ^= 1;
        std::fs::write(&path, &damaged).unwrap();
        let state = open(dir.path()).unwrap();
        assert_eq!(state.get(GroupId::Metadata, ReplicaId::new(1)), Some(vote(3)));
    }
}

#[tokio::test]
async fn votes_of_another_node_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    three_saved(dir.path()).await;
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let owner = Owner { node: NodeId::new(12), ..OWNER };
    let other = HardState::open(&disk, dir.path(), owner, true, Tasks::inline());
    assert!(matches!(other, Err(HardStateError::OtherOwner { .. })));
}

#[tokio::test]
async fn missing_durable_record_is_a_lost_vote() {
    let dir = tempfile::tempdir().unwrap();
    three_saved(dir.path()).await;
    let path = dir.path().join(FILE);
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[record_at(1)..record_at(2)].fill(0);
    std::fs::write(&path, bytes).unwrap();
    let error = open(dir.path()).unwrap_err();
    assert!(matches!(error, HardStateError::LostVote { record: 1, durable: 3, .. }), "{error}");
}

#[tokio::test]
async fn missing_file_is_a_loss_if_there_are_replicas() {
    let dir = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let beside_replicas = || HardState::open(&disk, dir.path(), OWNER, true, Tasks::inline());
    assert!(matches!(beside_replicas(), Err(HardStateError::Missing { .. })));
    three_saved(dir.path()).await;
    beside_replicas().unwrap().give_up().unwrap();
    assert!(matches!(beside_replicas(), Err(HardStateError::Missing { .. })));
}

/// Votes are saved on a full disk, also after a restart.
#[tokio::test(start_paused = true)]
async fn votes_are_saved_on_a_full_disk() {
    let sim = SimDisk::new(1);
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    let dir = Path::new("/");
    let open =
        |has_replicas| HardState::open(&disk, dir, OWNER, has_replicas, Tasks::inline()).unwrap();
    let replica = ReplicaId::new(1);
    let state = open(false);
    state.save(GroupId::Metadata, replica, vote(1)).await.unwrap();
    let free = disk.free_bytes(dir).unwrap();
    sim.set_capacity(Some((1 << 40) - free));
    assert_eq!(disk.free_bytes(dir).unwrap(), 0);
    let mut state = Some(state);
    let votes = EXTENT_BYTES / RECORD_BYTES / 2;
    for term in 2..votes {
        if term % 100 == 0 {
            drop(state.take());
            sim.kill();
        }
        let state = state.get_or_insert_with(|| open(true));
        let saving = state.save(GroupId::Metadata, replica, vote(term));
        tokio::time::timeout(limits::NO_ROOM_WAIT, saving).await.unwrap().unwrap();
    }
    // If no space is left at all, saving waits until there is some.
    let state = state.take().unwrap();
    let mut saved = 0;
    let saving = async {
        for term in votes..3 * votes {
            state.save(GroupId::Metadata, replica, vote(term)).await.unwrap();
            saved += 1;
        }
    };
    assert!(tokio::time::timeout(limits::NO_ROOM_WAIT * 4, saving).await.is_err());
    assert!(saved < 2 * votes);
    sim.set_capacity(None);
    state.save(GroupId::Metadata, replica, vote(9_999)).await.unwrap();
    drop(state);
    assert_eq!(open(true).get(GroupId::Metadata, replica), Some(vote(9_999)));
}

/// If a vote is saved after a failed write, the file must contain all earlier ones.
#[tokio::test]
async fn failed_write_loses_no_vote_and_leaves_a_readable_file() {
    use DiskCall::{Allocate, Open, Rename, Stat, Sync, SyncDir, Write};
    let faults = [Allocate, Open, Rename, Stat, Sync, SyncDir, Write].map(Fault::new);
    let others = [Fault::new(Sync).lying(), Fault::new(Write).partial()];
    for fault in faults.into_iter().chain(others) {
        for after in [0, 1, 2, 3, 150, 700] {
            let is_hit = fails_without_losing_a_vote(&fault.clone().after(after)).await;
            assert!(is_hit || after > 0, "{fault:?}");
        }
    }
}

/// Saves votes until a write fails, and one more vote after that. Then cuts the power and checks
/// the file. Returns whether a write failed.
async fn fails_without_losing_a_vote(fault: &Fault) -> bool {
    const REPLICAS: u64 = 100;
    let open = |sim: &SimDisk, has_replicas| {
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        let settings = Settings { owner: OWNER, has_replicas, compact_records_min: 800 };
        HardState::open_with(&disk, Path::new("/"), settings, Tasks::inline())
    };
    let sim = SimDisk::new(1);
    let state = open(&sim, false).unwrap();
    sim.inject(fault.clone());
    let group = GroupId::Metadata;
    // The file grows and is compacted during these rounds. Each one changes all votes.
    let mut saved = 0;
    let mut has_failed = false;
    while !has_failed && saved < 10 {
        for replica in 1..=REPLICAS {
            state.shared.add(group, ReplicaId::new(replica), Some(vote(saved + 1)));
        }
        has_failed = state.commit.synced().await.is_err();
        saved += u64::from(!has_failed);
    }
    let is_next_saved = state.save(group, ReplicaId::new(REPLICAS + 1), vote(1)).await.is_ok();
    saved += u64::from(has_failed && is_next_saved);
    for mode in CrashMode::ALL {
        let sim = sim.fork(2);
        sim.crash(mode);
        sim.reopen();
        let state = open(&sim, true).unwrap_or_else(|error| panic!("{fault:?}, {mode:?}: {error}"));
        for replica in (1..=REPLICAS).map(ReplicaId::new) {
            let found = state.get(group, replica).map_or(0, |vote| vote.leader_id.term);
            assert!(found >= saved, "{fault:?}, {mode:?}: vote {saved} of {replica} is lost");
        }
    }
    has_failed
}

#[tokio::test]
async fn full_disk_postpones_compaction() {
    let sim = SimDisk::new(1);
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    let settings = Settings { owner: OWNER, has_replicas: false, compact_records_min: 100 };
    let state = HardState::open_with(&disk, Path::new("/"), settings, Tasks::inline()).unwrap();
    let write = |term| {
        add(&state, term);
        assert_eq!(state.shared.sync().unwrap(), Synced::Done);
    };
    write(1);
    let free = disk.free_bytes(Path::new("/")).unwrap();
    sim.set_capacity(Some((1 << 40) - free));
    (2..150).for_each(write);
    assert_eq!(lock(&state.shared.file).written, 149, "the file was not compacted");
    sim.set_capacity(None);
    (150..400).for_each(write);
    assert!(lock(&state.shared.file).written < 150);
}

/// Other groups depend on the thread of the caller, so it must not wait for the disk.
#[tokio::test]
async fn a_vote_is_written_by_another_task() {
    let sim = SimDisk::new(1);
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    let settings = Settings { owner: OWNER, has_replicas: false, compact_records_min: 1 };
    let state = HardState::open_with(&disk, Path::new("/"), settings, Tasks::inline()).unwrap();
    for term in 1..5 {
        sim.set_trace(true);
        let mut saving =
            std::pin::pin!(state.save(GroupId::Metadata, ReplicaId::new(1), vote(term)));
        assert!(futures::poll!(&mut saving).is_pending());
        assert_eq!(sim.take_trace(), [""; 0]);
        saving.await.unwrap();
        assert!(!sim.take_trace().is_empty());
    }
}

#[tokio::test]
async fn votes_of_a_newer_version_are_not_taken_for_lost_ones() {
    let dir = tempfile::tempdir().unwrap();
    three_saved(dir.path()).await;
    let path = dir.path().join(FILE);
    let mut bytes = std::fs::read(&path).unwrap();
    for slot in bytes.chunks_mut(512).take(2) {
        slot[7] = b'3';
        let crc = crc32fast::hash(&slot[..508]);
        slot[508..].copy_from_slice(&crc.to_le_bytes());
    }
    std::fs::write(&path, &bytes).unwrap();
    let error = open(dir.path()).unwrap_err();
    assert!(matches!(error, HardStateError::Io { .. }) && is_newer(&error), "{error}");
    assert_eq!(std::fs::read(&path).unwrap(), bytes);
}

#[tokio::test]
async fn mark_of_the_journal_survives_votes_rewrites_and_a_damaged_slot() {
    let dir = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let settings = Settings { owner: OWNER, has_replicas: false, compact_records_min: 4 };
    let open = || HardState::open_with(&disk, dir.path(), settings, Tasks::inline()).unwrap();
    for (has_journal, damaged) in [(true, 0), (false, 0), (true, 1), (false, 1)] {
        let state = open();
        state.mark_journal(has_journal).unwrap();
        for term in 1..10 {
            state.save(GroupId::Metadata, ReplicaId::new(1), vote(term)).await.unwrap();
            assert_eq!(
                scan(&*lock(&state.shared.file).file).unwrap().0.map(|it| it.unwrap().has_journal),
                [has_journal; 2]
            );
        }
        lock(&state.shared.file).file.write_at(b"damage", damaged * 512 + 100).unwrap();
        drop(state);
        assert_eq!(open().has_journal(), has_journal);
    }
}
