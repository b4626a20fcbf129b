//! A small file system for each node, so that filling it harms nothing else.
//!
//! It is an ext4 in an image, and the image lies in a pool: a tmpfs whose size can change at any time. Unused blocks of
//! the image take no space in the pool. So the pool can have less space than the file system reports, as with thin
//! provisioning.
//!
//! Without loop devices `power-cut` and `thin-disk` are left out.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{FallocateFlags, StatVfs, fallocate, statvfs};
use rustix::io::Errno;

use crate::shell;

/// The size of a node's disk. A node needs 64 MiB of free space at least.
const DISK_BYTES: u64 = 256 << 20;
/// The size of the pool: the whole image, and what the tmpfs needs for itself.
const POOL_BYTES: u64 = DISK_BYTES + (1 << 20);
/// Blocks and requests are as large as the pool's pages. If the pool had space for half of a larger request, all of it
/// would count as written.
const BLOCK_BYTES: &str = "4096";
const MAX_REQUEST_KIB: &str = "4";
/// How often the harness tries to shrink a pool.
const MAX_SHRINKS: usize = 10;
/// How long killed processes may keep the disk in use.
const MAX_IN_USE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);
/// The file that fills the disk.
const BALLAST: &str = "ballast";

/// Perl that shuts down a folder's file system without writing its journal or dirty pages: the ioctl
/// `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH`.
const SHUTDOWN_SCRIPT: &str = r#"
    open(my $dir, "<", $ARGV[0]) or die "open: $!";
    my $flags = pack("L", 2);
    ioctl($dir, 0x8004587D, $flags) or die "ioctl: $!";
"#;

/// A mounted disk. Unmounted when dropped: kill the node that uses it first.
pub struct Disk {
    mounted: PathBuf,
    pool: PathBuf,
    /// The loop device of the image; none where there are no loop devices. It stays attached through power cuts: one
    /// that `mount` attaches is detached in the background, so a second mount at once may get it while it goes away.
    device: Option<String>,
}

impl Disk {
    /// Makes and mounts a disk in `folder`. Without loop devices the pool itself is the disk.
    pub fn mount_new(folder: &Path, node: usize) -> Result<Self, String> {
        let (pool, mounted) = (folder.join(format!("pool-{node}")), folder.join(format!("disk-{node}")));
        for place in [&pool, &mounted] {
            fs::create_dir_all(place).map_err(|error| format!("{}: {error}", place.display()))?;
        }
        mount(&["-t", "tmpfs", "-o", &size(POOL_BYTES), "tmpfs"], &pool)?;
        let mut disk = Self { mounted, pool, device: None };
        let image = disk.pool.join("image");
        let sized = File::create(&image).and_then(|file| file.set_len(DISK_BYTES).map(|()| file));
        let file = sized.map_err(|error| format!("{}: {error}", image.display()))?;
        // The node may use all space: nothing is reserved for root.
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
            // Reserves space for the file system's own blocks, above all its journal. `release_unused` frees the rest.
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

    /// Leaves the pool this much free space, though the file system reports more. Writes fail once it is used up.
    pub fn limit_capacity(&self, left_bytes: u64) -> Result<(), String> {
        self.release_unused()?;
        let shrink = || {
            let room = room(&self.pool)?;
            self.resize_pool((room.f_blocks - room.f_bfree) * room.f_frsize + left_bytes)
        };
        // A pool cannot shrink below its contents, which may have grown meanwhile.
        (1..MAX_SHRINKS).find_map(|_| shrink().ok()).map_or_else(shrink, Ok)
    }

    /// Whether the pool is full.
    pub fn has_run_out(&self) -> Result<bool, String> {
        Ok(room(&self.pool)?.f_bfree == 0)
    }

    /// Gives the pool as much space as the file system reports.
    pub fn restore_capacity(&self) -> Result<(), String> {
        self.resize_pool(POOL_BYTES)
    }

    fn resize_pool(&self, bytes: u64) -> Result<(), String> {
        mount(&["-o", &format!("remount,{}", size(bytes))], &self.pool)
    }

    /// Whether files can be created. After a failed write of its journal, a file system refuses that until a remount.
    pub fn takes_writes(&self) -> bool {
        let probe = self.mounted.join("probe");
        File::create(&probe).and_then(|file| file.sync_all()).and_then(|()| fs::remove_file(&probe)).is_ok()
    }

    /// Whether all files can be read. With some kernels, blocks whose write has failed cannot until a remount. Reads past
    /// the page cache, which must stay as the failure has left it.
    pub fn is_readable(&self) -> bool {
        let read = ["-exec", "dd", "if={}", "of=/dev/null", "iflag=direct", "bs=1M", ";"];
        let folder = self.mounted.to_string_lossy();
        let unreadable = shell::run("find", &[&[&*folder, "-type", "f", "!"][..], &read, &["-print"]].concat());
        unreadable.is_ok_and(|names| names.trim().is_empty())
    }

    /// Whether the disk has a loop device, so that its power can be cut and its pool can be full.
    pub fn is_device(&self) -> bool {
        self.device.is_some()
    }

    /// Cuts the power: what is not on the disk yet is lost, and every access fails until the disk is mounted again.
    pub fn cut_power(&self) -> Result<(), String> {
        shell::run("perl", &["-e".as_ref(), SHUTDOWN_SCRIPT.as_ref(), self.mounted.as_os_str()]).map(drop)
    }

    /// Mounts the disk again, with an empty page cache. Kill the node before; its process may need a moment to end.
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

    /// Where it is mounted.
    pub fn path(&self) -> &Path {
        &self.mounted
    }

    /// Fills the disk, except for this much space.
    pub fn fill(&self, left_bytes: u64) -> Result<(), String> {
        let describe = |error: &dyn std::error::Error| format!("cannot fill {}: {error}", self.mounted.display());
        let file = File::create(self.mounted.join(BALLAST)).map_err(|error| describe(&error))?;
        let room = room(&self.mounted)?;
        let taken = (room.f_bavail * room.f_frsize).saturating_sub(left_bytes);
        match fallocate(&file, FallocateFlags::empty(), 0, taken.max(1)) {
            // The file has taken all space. Its metadata needs some too.
            Err(Errno::NOSPC) => Ok(()),
            result => result.map_err(|error| describe(&error)),
        }
    }

    /// Whether [`Disk::fill`] has filled it.
    pub fn is_filled(&self) -> bool {
        self.mounted.join(BALLAST).exists()
    }

    /// Frees the space again, and syncs that: a power cut may follow.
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

/// Removes the mounts and loop devices that earlier runs have left in this folder.
pub fn remove_leftovers(folder: &Path) -> Result<(), String> {
    // Loop devices first: the path of an image is lost with its pool. A device in use is detached after its last use.
    let devices = shell::run("losetup", &["--list", "--noheadings", "--output", "NAME,BACK-FILE"])?;
    let attached = devices.lines().filter_map(|line| line.split_once(char::is_whitespace));
    let mut of_folder = attached.filter(|(_, file)| Path::new(file.trim()).starts_with(folder));
    of_folder.try_for_each(|(device, _)| detach(device))?;
    let mounts = fs::read_to_string("/proc/mounts").map_err(|error| format!("/proc/mounts: {error}"))?;
    let places = mounts.lines().rev().filter_map(|line| line.split_whitespace().nth(1)).map(Path::new);
    places.filter(|place| place.starts_with(folder)).try_for_each(unmount)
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
fn unmount(place: &Path) -> Result<(), String> {
    shell::run("umount", &["-l".as_ref(), place]).map(drop)
}
