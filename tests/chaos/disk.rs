//! Gives each node its own small file system, which faults can fill without affecting anything else.
//!
//! The file system is an ext4 image stored in a *pool*, a tmpfs that can be resized at any time. Unused blocks of the
//! image take no space in the pool, so the pool can have less space than the file system reports, as with thin
//! provisioning.
//!
//! If loop devices are unavailable, the `power-cut` and `thin-disk` faults are skipped.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{FallocateFlags, StatVfs, fallocate, statvfs};
use rustix::io::Errno;
use zraft_test_support::shell;

/// The size of a node's disk. A node needs at least 64 MiB of free space.
const DISK_BYTES: u64 = 256 << 20;
/// The size of the pool: the whole image plus the overhead of the tmpfs.
const POOL_BYTES: u64 = DISK_BYTES + (1 << 20);
/// Blocks and I/O requests are the size of one pool page. A larger request would be reported as fully written even if
/// the pool had room for only half of it.
const BLOCK_BYTES: &str = "4096";
const MAX_REQUEST_KIB: &str = "4";
/// Maximum number of attempts to shrink a tmpfs.
const MAX_SHRINKS: usize = 10;
/// How long to wait for killed processes to release the disk.
const MAX_IN_USE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);
/// The file that fills the disk.
const BALLAST: &str = "ballast";

/// A Perl script that shuts down the file system containing a directory without flushing its journal or dirty pages. It
/// calls the `EXT4_IOC_SHUTDOWN` ioctl with `EXT4_GOING_FLAGS_NOLOGFLUSH`.
const SHUTDOWN_SCRIPT: &str = r#"
    open(my $dir, "<", $ARGV[0]) or die "open: $!";
    my $flags = pack("L", 2);
    ioctl($dir, 0x8004587D, $flags) or die "ioctl: $!";
"#;

/// A mounted disk. It is unmounted when dropped, so kill the node that uses it first.
pub struct Disk {
    mounted: PathBuf,
    pool: PathBuf,
    /// The image's loop device, or `None` if loop devices are unavailable. It stays attached across power cuts. A
    /// device attached by `mount` would be detached asynchronously, and an immediate remount could race with that.
    device: Option<String>,
}

impl Disk {
    /// Creates and mounts a disk in `dir`. If loop devices are unavailable, the pool itself serves as the disk.
    pub fn mount_new(dir: &Path, node: usize) -> Result<Self, String> {
        let (pool, mounted) = (dir.join(format!("pool-{node}")), dir.join(format!("disk-{node}")));
        fs::create_dir_all(&mounted).map_err(|error| format!("{}: {error}", mounted.display()))?;
        mount_tmpfs(&pool, POOL_BYTES)?;
        let mut disk = Self { mounted, pool, device: None };
        let image = disk.pool.join("image");
        let sized = File::create(&image).and_then(|file| file.set_len(DISK_BYTES).map(|()| file));
        let file = sized.map_err(|error| format!("{}: {error}", image.display()))?;
        // Reserve no blocks for root, so that the node can use all the space.
        shell::run("mkfs.ext4", &["-q", "-m", "0", "-b", BLOCK_BYTES, &image.to_string_lossy()])?;
        match shell::run("losetup", &["--find".as_ref(), "--show".as_ref(), image.as_os_str()]) {
            Ok(device) => disk.device = Some(device.trim().to_owned()),
            Err(error) => {
                println!("node {node} has a tmpfs as its disk: {error}");
                fs::remove_file(&image).map_err(|error| format!("{}: {error}", image.display()))?;
            }
        }
        if let Some(device) = &disk.device {
            let queue = Path::new("/sys/block").join(device.trim_start_matches("/dev/")).join("queue/max_sectors_kb");
            fs::write(&queue, MAX_REQUEST_KIB).map_err(|error| format!("{}: {error}", queue.display()))?;
            // Allocate space for the file system's metadata, especially its journal. `release_unused` frees the rest.
            let reserved = fallocate(&file, FallocateFlags::empty(), 0, DISK_BYTES);
            reserved.map_err(|error| format!("{}: {error}", image.display()))?;
        }
        disk.mount()?;
        disk.release_unused()?;
        Ok(disk)
    }

    fn mount(&self) -> Result<(), String> {
        match &self.device {
            Some(device) => mount(&[device], &self.mounted),
            None => mount(&["--bind", &self.pool.to_string_lossy()], &self.mounted),
        }
    }

    /// Returns the space of unused blocks to the pool.
    fn release_unused(&self) -> Result<(), String> {
        if self.device.is_none() {
            return Ok(());
        }
        shell::run("sync", &["-f".as_ref(), self.mounted.as_os_str()])?;
        shell::run("fstrim", &[&self.mounted]).map(drop)
    }

    /// Shrinks the pool to `left_bytes` of free space, while the file system still reports more. Writes fail once that
    /// space is used up.
    pub fn limit_capacity(&self, left_bytes: u64) -> Result<(), String> {
        self.release_unused()?;
        shrink_tmpfs(&self.pool, left_bytes)
    }

    /// Returns whether the pool is full.
    pub fn has_run_out(&self) -> Result<bool, String> {
        Ok(room(&self.pool)?.f_bfree == 0)
    }

    /// Restores the pool to the size that the file system reports.
    pub fn restore_capacity(&self) -> Result<(), String> {
        resize_tmpfs(&self.pool, POOL_BYTES)
    }

    /// Returns whether files can be created. After a failed journal write, the file system rejects writes until it is
    /// remounted.
    pub fn takes_writes(&self) -> bool {
        let probe = self.mounted.join("probe");
        File::create(&probe).and_then(|file| file.sync_all()).and_then(|()| fs::remove_file(&probe)).is_ok()
    }

    /// Returns whether all files can be read. On some kernels, blocks whose write failed are unreadable until a
    /// remount. The check uses direct I/O, because the page cache must stay as the failure left it.
    pub fn is_readable(&self) -> bool {
        let read = ["-exec", "dd", "if={}", "of=/dev/null", "iflag=direct", "bs=1M", ";"];
        let dir = self.mounted.to_string_lossy();
        let unreadable = shell::run("find", &[&[&*dir, "-type", "f", "!"][..], &read, &["-print"]].concat());
        unreadable.is_ok_and(|names| names.trim().is_empty())
    }

    /// Returns whether the disk is backed by a loop device, which power cuts and thin provisioning require.
    pub fn is_device(&self) -> bool {
        self.device.is_some()
    }

    /// Simulates a power cut: unsynced data is lost, and all I/O fails until the disk is remounted.
    pub fn cut_power(&self) -> Result<(), String> {
        shell::run("perl", &["-e".as_ref(), SHUTDOWN_SCRIPT.as_ref(), self.mounted.as_os_str()]).map(drop)
    }

    /// Remounts the disk with an empty page cache. Kill the node first. This waits for its process to release the disk.
    pub async fn mount_again(&self) -> Result<(), String> {
        let deadline = tokio::time::Instant::now() + MAX_IN_USE;
        while let Err(error) = shell::run("umount", &[&self.mounted]) {
            if tokio::time::Instant::now() >= deadline {
                return Err(error);
            }
            tokio::time::sleep(POLL).await;
        }
        self.mount()
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.mounted
    }

    /// Fills the disk until only `left_bytes` are free.
    pub fn fill(&self, left_bytes: u64) -> Result<(), String> {
        let describe = |error: &dyn std::error::Error| format!("cannot fill {}: {error}", self.mounted.display());
        let file = File::create(self.mounted.join(BALLAST)).map_err(|error| describe(&error))?;
        let room = room(&self.mounted)?;
        let taken = (room.f_bavail * room.f_frsize).saturating_sub(left_bytes);
        match fallocate(&file, FallocateFlags::empty(), 0, taken.max(1)) {
            // The file's metadata needs space too, so the disk is now completely full.
            Err(Errno::NOSPC) => Ok(()),
            result => result.map_err(|error| describe(&error)),
        }
    }

    /// Returns whether [`Disk::fill`] has filled the disk.
    pub fn is_filled(&self) -> bool {
        self.mounted.join(BALLAST).exists()
    }

    /// Frees the space again and syncs the change, since a power cut might follow.
    pub fn empty(&self) -> Result<(), String> {
        let ballast = self.mounted.join(BALLAST);
        let removed = fs::remove_file(&ballast).and_then(|()| File::open(&self.mounted)?.sync_all());
        removed.map_err(|error| format!("{}: {error}", ballast.display()))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let device = self.device.iter().map(|device| detach(device));
        for error in
            [unmount(&self.mounted)].into_iter().chain(device).chain([unmount(&self.pool)]).filter_map(Result::err)
        {
            eprintln!("cannot remove a disk: {error}");
        }
    }
}

/// Removes the mounts and loop devices that earlier runs left in `dir`.
pub fn remove_leftovers(dir: &Path) -> Result<(), String> {
    // Detach loop devices first, because unmounting a pool loses the path of its image. A busy device is detached when
    // its last user closes it.
    let devices = shell::run("losetup", &["--list", "--noheadings", "--output", "NAME,BACK-FILE"])?;
    let attached = devices.lines().filter_map(|line| line.split_once(char::is_whitespace));
    let mut in_dir = attached.filter(|(_, file)| Path::new(file.trim()).starts_with(dir));
    in_dir.try_for_each(|(device, _)| detach(device))?;
    let mounts = fs::read_to_string("/proc/mounts").map_err(|error| format!("/proc/mounts: {error}"))?;
    let places = mounts.lines().rev().filter_map(|line| line.split_whitespace().nth(1)).map(Path::new);
    places.filter(|place| place.starts_with(dir)).try_for_each(unmount)
}

/// Creates a directory and mounts a tmpfs on it.
pub fn mount_tmpfs(place: &Path, bytes: u64) -> Result<(), String> {
    fs::create_dir_all(place).map_err(|error| format!("{}: {error}", place.display()))?;
    mount(&["-t", "tmpfs", "-o", &size(bytes), "tmpfs"], place)
}

pub fn resize_tmpfs(place: &Path, bytes: u64) -> Result<(), String> {
    mount(&["-o", &format!("remount,{}", size(bytes))], place)
}

/// Shrinks a tmpfs to `left_bytes` of free space.
pub fn shrink_tmpfs(place: &Path, left_bytes: u64) -> Result<(), String> {
    let shrink = || {
        let room = room(place)?;
        resize_tmpfs(place, (room.f_blocks - room.f_bfree) * room.f_frsize + left_bytes)
    };
    // A tmpfs cannot shrink below its contents, which might have grown in the meantime.
    (1..MAX_SHRINKS).find_map(|_| shrink().ok()).map_or_else(shrink, Ok)
}

fn size(bytes: u64) -> String {
    format!("size={bytes}")
}

fn room(place: &Path) -> Result<StatVfs, String> {
    statvfs(place).map_err(|error| format!("{}: {error}", place.display()))
}

fn mount(what: &[&str], place: &Path) -> Result<(), String> {
    shell::run("mount", &[what, &[&place.to_string_lossy()]].concat()).map(drop)
}

fn detach(device: &str) -> Result<(), String> {
    shell::run("losetup", &["--detach", device]).map(drop)
}

/// Unmounts lazily, in case something still uses the file system.
pub fn unmount(place: &Path) -> Result<(), String> {
    shell::run("umount", &["-l".as_ref(), place]).map(drop)
}
