//! Recognizes file systems on which a sync may not make data durable.

use std::path::Path;

/// Returns the name of the path's file system if it is unsuitable for a data directory.
pub(super) fn unsuitable(path: &Path) -> Option<&'static str> {
    // The numbers are listed in statfs(2).
    match i128::from(rustix::fs::statfs(path).ok()?.f_type) {
        0x0102_1994 => Some("tmpfs"),
        0x8584_58f6 => Some("ramfs"),
        0x6969 => Some("NFS"),
        0x517b | 0xfe53_4d42 | 0xff53_4d42 => Some("SMB"),
        0x00c3_6400 => Some("CephFS"),
        0x0102_1997 => Some("9p"),
        0x6573_5546 => Some("FUSE"),
        0x794c_7630 if is_volatile(path) == Some(true) => {
            Some("overlayfs with the option volatile, which ignores all syncs")
        }
        0x794c_7630 => Some("overlayfs"),
        _ => None,
    }
}

fn is_volatile(dir: &Path) -> Option<bool> {
    let device = rustix::fs::stat(dir).ok()?.st_dev;
    let device = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    let mounts = std::fs::read("/proc/self/mountinfo").ok()?;
    Some(is_mounted_volatile(&String::from_utf8_lossy(&mounts), &device))
}

/// In proc_pid_mountinfo(5), the third field is the device, and the last one has its options.
fn is_mounted_volatile(mounts: &str, device: &str) -> bool {
    let own = mounts.lines().filter(|line| line.split(' ').nth(2) == Some(device));
    own.filter_map(|line| line.rsplit(' ').next())
        .flat_map(|options| options.split(','))
        .any(|option| matches!(option, "volatile" | "fsync=volatile"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_file_system_is_recognized() {
        assert_eq!(unsuitable(Path::new("/dev/shm")), Some("tmpfs"));
        assert_eq!(unsuitable(Path::new("/proc")), None);
    }

    #[test]
    fn only_the_options_of_the_own_device_make_it_volatile() {
        let mounts = "\
            70 32 0:51 / /a rw - overlay overlay rw,lowerdir=/l,upperdir=/u,workdir=/w,volatile\n\
            71 32 0:52 / /b rw - overlay overlay rw,lowerdir=/l,fsync=volatile,uuid=on\n\
            72 32 0:5 / /volatile rw - overlay overlay rw,lowerdir=/volatile\n";
        let found = ["0:51", "0:52", "0:5", "8:1"].map(|it| is_mounted_volatile(mounts, it));
        assert_eq!(found, [true, true, false, false]);
    }
}
