//! Tests the FUSE disk with the operations that the product uses.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use duramen_env::{CrashMode, Disk, OpenMode, RealDisk};
use duramen_tests::faultfs::{FaultFs, FaultFsOptions};
use tempfile::TempDir;

/// A disk with its mount point.
struct Mounted {
    fs: FaultFs,
    dir: TempDir,
}

impl Mounted {
    fn new(options: FaultFsOptions) -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { fs: FaultFs::mount(dir.path(), options).unwrap(), dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn cycle(&mut self, mode: CrashMode) {
        self.fs.cut_power(mode);
        self.fs.power_on().unwrap();
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        fs::read(self.path(name))
    }

    /// Creates a file whose content and name are synced.
    fn durable(&self, name: &str, bytes: &[u8]) -> File {
        let file = File::create_new(self.path(name)).unwrap();
        file.write_all_at(bytes, 0).unwrap();
        file.sync_data().unwrap();
        sync_dir(self.dir.path());
        file
    }
}

fn sync_dir(path: &Path) {
    RealDisk.sync_dir(path).unwrap();
}

fn is_eio(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
}

#[test]
#[ignore = "needs FUSE"]
fn only_synced_data_survives_a_power_failure() {
    let mut disk = Mounted::new(FaultFsOptions::default());
    let file = disk.durable("f", b"heartwood");
    file.write_all_at(b" and sap", 9).unwrap();
    file.write_all_at(b"H", 0).unwrap();
    // The data is in the page cache now, and must not be visible there later.
    assert_eq!(disk.read("f").unwrap(), b"Heartwood and sap");
    File::create_new(disk.path("nameless")).unwrap().sync_data().unwrap();
    disk.cycle(CrashMode::KeepNone);
    assert_eq!(disk.read("f").unwrap(), b"heartwood");
    assert_eq!(disk.read("nameless").unwrap_err().kind(), ErrorKind::NotFound);
    let counts = disk.fs.counts();
    assert_eq!((counts.bytes_lost, counts.name_changes_lost, counts.power_cuts), (9, 1, 1));
    // The open file belonged to a process that would have ended with the power failure.
    assert!(is_eio(&file.write_all_at(b"late", 0).unwrap_err()));
    assert!(is_eio(&file.sync_data().unwrap_err()));
    assert_eq!(disk.read("f").unwrap(), b"heartwood");
}

#[test]
#[ignore = "needs FUSE"]
fn power_failure_can_keep_all_data() {
    let mut disk = Mounted::new(FaultFsOptions::default());
    fs::create_dir(disk.path("d")).unwrap();
    fs::write(disk.path("d/f"), b"lucky").unwrap();
    disk.cycle(CrashMode::KeepAll);
    assert_eq!(disk.read("d/f").unwrap(), b"lucky");
    assert_eq!(disk.fs.counts().bytes_lost, 0);
}

#[test]
#[ignore = "needs FUSE"]
fn random_power_failures_tear_and_reorder_writes() {
    let mut reordered = 0;
    for seed in 0..8 {
        let options = FaultFsOptions { seed, ..FaultFsOptions::default() };
        let mut disk = Mounted::new(options);
        let file = disk.durable("f", &[1; 8192]);
        // The source must be in memory, so use the heap. Otherwise, the kernel splits the write at
        // arbitrary positions, and the power failure could tear it there.
        let bytes = vec![2; 8192];
        file.write_all_at(&bytes, 0).unwrap();
        disk.cycle(CrashMode::KeepRandom);
        let bytes = disk.read("f").unwrap();
        assert_eq!(bytes.len(), 8192);
        assert!(bytes.chunks(512).all(|sector| sector.iter().all(|byte| *byte == sector[0])));
        let sectors: Vec<_> = bytes.chunks(512).map(|sector| sector[0]).collect();
        reordered += u32::from(!sectors.is_sorted_by(|earlier, later| earlier >= later));
    }
    assert!(reordered > 0, "no power failure kept a later sector without an earlier one");
}

#[test]
#[ignore = "needs FUSE"]
fn rename_is_durable_after_syncing_its_directory() {
    let mut disk = Mounted::new(FaultFsOptions::default());
    disk.durable("vote", b"old");
    disk.durable("vote.tmp", b"new");
    fs::rename(disk.path("vote.tmp"), disk.path("vote")).unwrap();
    assert_eq!(disk.read("vote").unwrap(), b"new");
    disk.cycle(CrashMode::KeepNone);
    assert_eq!(disk.read("vote").unwrap(), b"old");
    assert_eq!(disk.read("vote.tmp").unwrap(), b"new");
    fs::rename(disk.path("vote.tmp"), disk.path("vote")).unwrap();
    sync_dir(disk.dir.path());
    disk.cycle(CrashMode::KeepNone);
    assert_eq!(disk.read("vote").unwrap(), b"new");
    assert_eq!(disk.read("vote.tmp").unwrap_err().kind(), ErrorKind::NotFound);
}

#[test]
#[ignore = "needs FUSE"]
fn renaming_a_directory_moves_its_content() {
    let disk = Mounted::new(FaultFsOptions::default());
    RealDisk.create_dir_all(&disk.path("a/b")).unwrap();
    let file = RealDisk.open(&disk.path("a/b/f"), OpenMode::CreateNew).unwrap();
    file.write_at(b"below", 0).unwrap();
    fs::rename(disk.path("a"), disk.path("z")).unwrap();
    assert_eq!(disk.read("z/b/f").unwrap(), b"below");
    fs::write(disk.path("z/b/g"), b"beside").unwrap();
    let names: Vec<_> = RealDisk.list(&disk.path("z/b")).unwrap().into_iter().collect();
    let names: Vec<_> = names.iter().map(|entry| (entry.name.as_str(), entry.len)).collect();
    assert_eq!(names, [("f", 5), ("g", 6)]);
    file.write_at(b"!", 5).unwrap();
    file.sync_data().unwrap();
    assert_eq!(disk.read("z/b/f").unwrap(), b"below!");
    RealDisk.remove_dir_all(&disk.path("z")).unwrap();
    assert!(!RealDisk.exists(&disk.path("z")).unwrap());
    let mut bytes = [0; 6];
    assert_eq!(
        file.read_at(&mut bytes, 0).unwrap(),
        6,
        "an open file remains readable without its name"
    );
}

#[test]
#[ignore = "needs FUSE"]
fn large_directory_can_be_listed_and_removed() {
    let disk = Mounted::new(FaultFsOptions::default());
    fs::create_dir(disk.path("d")).unwrap();
    for number in 0..500 {
        fs::write(disk.path(&format!("d/a-rather-long-name-of-a-file-{number:05}")), b"x").unwrap();
    }
    assert_eq!(RealDisk.list(&disk.path("d")).unwrap().len(), 500);
    let error = fs::remove_dir(disk.path("d")).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::DirectoryNotEmpty);
    RealDisk.remove_dir_all(&disk.path("d")).unwrap();
    assert!(RealDisk.list(disk.dir.path()).unwrap().is_empty());
}

#[test]
#[ignore = "needs FUSE"]
fn lying_disk_loses_synced_data() {
    let mut disk = Mounted::new(FaultFsOptions::default());
    let file = disk.durable("f", b"1");
    disk.fs.set_lying(true);
    file.write_all_at(b"2", 1).unwrap();
    file.sync_data().unwrap();
    fs::write(disk.path("g"), b"3").unwrap();
    sync_dir(disk.dir.path());
    disk.cycle(CrashMode::KeepNone);
    assert_eq!(disk.read("f").unwrap(), b"1");
    assert_eq!(disk.read("g").unwrap_err().kind(), ErrorKind::NotFound);
    let counts = disk.fs.counts();
    assert_eq!((counts.syncs, counts.syncs_ignored), (4, 2));
}

#[test]
#[ignore = "needs FUSE"]
fn failed_sync_is_followed_by_lying_ones() {
    let mut disk = Mounted::new(FaultFsOptions::default());
    let file = disk.durable("f", b"1");
    disk.fs.fail_sync(1);
    file.write_all_at(b"2", 1).unwrap();
    file.sync_data().unwrap();
    file.write_all_at(b"3", 2).unwrap();
    assert!(is_eio(&file.sync_data().unwrap_err()));
    file.sync_data().unwrap();
    assert_eq!(disk.read("f").unwrap(), b"123", "the pages stay readable");
    disk.cycle(CrashMode::KeepAll);
    assert_eq!(disk.read("f").unwrap(), b"12");
    assert_eq!(disk.fs.counts().syncs_failed, 1);
}

#[test]
#[ignore = "needs FUSE"]
fn mapping_remains_readable_after_the_file_is_removed() {
    let mut disk = Mounted::new(FaultFsOptions::default());
    let path = disk.path("segment");
    let file = RealDisk.open(&path, OpenMode::CreateNew).unwrap();
    file.allocate(0, 1 << 20).unwrap();
    let bytes: Vec<u8> = (0..100_000u32).flat_map(u32::to_le_bytes).collect();
    file.write_at(&bytes, 0).unwrap();
    file.set_len(bytes.len() as u64).unwrap();
    file.sync_data().unwrap();
    sync_dir(disk.dir.path());
    let map = file.map(bytes.len() as u64).unwrap();
    assert_eq!(map, bytes);
    drop(file);
    // This must also work if the page cache is empty.
    disk.cycle(CrashMode::KeepNone);
    let file = RealDisk.open(&path, OpenMode::Read).unwrap();
    let map = file.map(bytes.len() as u64).unwrap();
    drop(file);
    RealDisk.remove_file(&path).unwrap();
    assert_eq!(map, bytes);
}

#[test]
#[ignore = "needs FUSE"]
fn full_disk_rejects_writes_until_there_is_space() {
    let disk = Mounted::new(FaultFsOptions { capacity_bytes: 64 << 10, seed: 0 });
    let path = disk.path("f");
    let file = RealDisk.open(&path, OpenMode::CreateNew).unwrap();
    assert_eq!(RealDisk.free_bytes(disk.dir.path()).unwrap(), 64 << 10);
    assert_eq!(file.allocate(0, 65 << 10).unwrap_err().kind(), ErrorKind::StorageFull);
    file.allocate(0, 32 << 10).unwrap();
    assert_eq!(RealDisk.free_bytes(disk.dir.path()).unwrap(), 32 << 10);
    let error = file.write_at(&[1; 64 << 10], 4096).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::StorageFull);
    assert_eq!(RealDisk.free_bytes(disk.dir.path()).unwrap(), 0);
    disk.fs.set_capacity(128 << 10);
    file.write_at(&[1; 64 << 10], 4096).unwrap();
}

#[test]
#[ignore = "needs FUSE"]
fn all_calls_fail_while_the_power_is_off() {
    let mut disk = Mounted::new(FaultFsOptions::default());
    disk.durable("f", b"1");
    disk.fs.cut_power(CrashMode::KeepAll);
    assert!(is_eio(&File::open(disk.path("f")).unwrap_err()));
    assert!(is_eio(&File::create_new(disk.path("g")).unwrap_err()));
    assert!(is_eio(&RealDisk.list(disk.dir.path()).unwrap_err()));
    assert!(is_eio(&RealDisk.free_bytes(disk.dir.path()).unwrap_err()));
    disk.fs.power_on().unwrap();
    assert_eq!(disk.read("f").unwrap(), b"1");
}

#[test]
#[ignore = "needs FUSE"]
fn stalled_sync_ends_when_the_power_fails() {
    let disk = Mounted::new(FaultFsOptions::default());
    let file = disk.durable("f", b"1");
    disk.fs.stall_syncs(Duration::from_millis(100));
    let start = now();
    file.sync_data().unwrap();
    assert!(start.elapsed() >= Duration::from_millis(100));
    disk.fs.stall_syncs(Duration::from_secs(3600));
    std::thread::scope(|scope| {
        let stalled = scope.spawn(|| file.sync_data());
        while disk.fs.counts().syncs < 4 {
            std::thread::yield_now();
        }
        // A stalled sync must not block other calls.
        assert_eq!(disk.read("f").unwrap(), b"1");
        disk.fs.cut_power(CrashMode::KeepNone);
        assert!(is_eio(&stalled.join().unwrap().unwrap_err()));
    });
}

#[expect(clippy::disallowed_methods, reason = "the file system runs in real time")]
fn now() -> Instant {
    Instant::now()
}

#[test]
#[ignore = "needs FUSE"]
fn lock_is_exclusive_until_it_is_dropped() {
    let mut disk = Mounted::new(FaultFsOptions::default());
    let first = RealDisk.lock(&disk.path("lock")).unwrap();
    assert_eq!(RealDisk.lock(&disk.path("lock")).unwrap_err().kind(), ErrorKind::WouldBlock);
    drop(first);
    let _second = RealDisk.lock(&disk.path("lock")).unwrap();
    // The holder was killed, even if the kernel has not noticed it yet.
    disk.cycle(CrashMode::KeepNone);
    RealDisk.lock(&disk.path("lock")).unwrap();
}

#[test]
#[ignore = "needs FUSE"]
fn dropped_disk_is_unmounted_even_if_in_use_or_after_a_panic() {
    let is_mounted = |path: &Path| {
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        mounts.contains(path.to_str().unwrap())
    };
    let disk = Mounted::new(FaultFsOptions::default());
    let path = disk.dir.path().to_owned();
    let file = disk.durable("f", b"1");
    assert!(is_mounted(&path));
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        let _disk = disk;
        panic!("as a failing test does");
    }));
    assert!(result.is_err());
    assert!(!is_mounted(&path) && !path.exists());
    assert!(is_eio(&file.sync_data().unwrap_err()));
}
