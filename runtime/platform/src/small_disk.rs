//! Mounts a file system of a few megabytes, for tests of full disks.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;

/// A small tmpfs that is partly occupied by a ballast file. Removing that file frees space.
pub struct SmallDisk {
    directory: tempfile::TempDir,
}

impl SmallDisk {
    const BALLAST: &str = "ballast";

    /// Panics if this process may not mount file systems. Tests that call it are marked `#[ignore]`, and
    /// `tests/gate` runs them where mounting works.
    pub fn mount(bytes: usize, ballast_bytes: usize) -> SmallDisk {
        let directory = tempfile::tempdir().unwrap();
        let size = format!("size={bytes}");
        let mount =
            Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(directory.path()).output();
        assert!(mount.as_ref().is_ok_and(|output| output.status.success()), "cannot mount: {mount:?}");
        let disk = SmallDisk { directory };
        fs::write(disk.path().join(Self::BALLAST), vec![1; ballast_bytes]).unwrap();
        disk
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Grows the ballast file until the disk is full.
    pub fn fill(&self) {
        let mut file = fs::File::create(self.path().join(Self::BALLAST)).unwrap();
        // Write one page at a time, so that less than a page remains free.
        while file.write_all(&[0; 4096]).is_ok() {}
    }

    pub fn make_space(&self) {
        fs::remove_file(self.path().join(Self::BALLAST)).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.directory.path()).output();
    }
}
