//! Chooses the reads of a start that fail, and makes them fail as a disk does.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use fastrand::Rng;
use nix::libc::{self, c_long};
use nix::sys::ptrace;
use nix::unistd::Pid;

/// The calls that read a file, a directory or an inode.
pub(crate) const READS: [c_long; 4] =
    [libc::SYS_read, libc::SYS_pread64, libc::SYS_getdents64, libc::SYS_statx];
const PATH_MAX_BYTES: usize = 512;

/// The reads that fail after the first one, until the process ends.
#[derive(Clone, Copy, PartialEq)]
enum Spread {
    Nowhere,
    SameFile,
    Everywhere,
}

pub(crate) struct ReadFaults {
    random: Rng,
    /// One in this many reads is the first to fail.
    odds: u32,
    spread: Spread,
    /// Whether a read at an offset returns some bytes, as it does if the disk fails after its first page.
    is_partial: bool,
    first_file: Option<PathBuf>,
    pub count: Arc<AtomicU64>,
}

impl ReadFaults {
    pub(crate) fn new(random: &mut Rng) -> ReadFaults {
        let spreads = [Spread::Nowhere, Spread::Nowhere, Spread::SameFile, Spread::Everywhere];
        ReadFaults {
            random: random.fork(),
            odds: random.choice([20, 60, 200]).unwrap(),
            spread: random.choice(spreads).unwrap(),
            is_partial: random.bool(),
            first_file: None,
            count: Arc::default(),
        }
    }

    /// Returns whether at most one read fails.
    pub(crate) fn is_passing(&self) -> bool {
        self.spread == Spread::Nowhere
    }

    /// Returns how the call at which `thread` has stopped must fail, if it reads below `root` and is chosen.
    pub(crate) fn choose(
        &mut self,
        thread: Pid,
        number: c_long,
        arguments: [u64; 2],
        root: &Path,
    ) -> Option<Fault> {
        let file = if number == libc::SYS_statx {
            path_at(thread, arguments[1])?
        } else {
            fs::read_link(format!("/proc/{thread}/fd/{}", arguments[0])).ok()?
        };
        let fails = file.starts_with(root)
            && match (&self.first_file, self.spread) {
                (None, _) => self.random.u32(..self.odds) == 0,
                (Some(_), Spread::Nowhere) => false,
                (Some(first), Spread::SameFile) => *first == file,
                (Some(_), Spread::Everywhere) => true,
            };
        if !fails {
            return None;
        }
        self.first_file.get_or_insert(file);
        self.count.fetch_add(1, Ordering::Relaxed);
        Some(Fault { is_partial: self.is_partial && number == libc::SYS_pread64 })
    }
}

/// Returns the path at this address in the child's memory.
fn path_at(thread: Pid, address: u64) -> Option<PathBuf> {
    let mut bytes = [0; PATH_MAX_BYTES];
    let length = File::open(format!("/proc/{thread}/mem")).ok()?.read_at(&mut bytes, address).ok()?;
    let path = bytes[..length].split(|byte| *byte == 0).next()?;
    std::str::from_utf8(path).ok().map(PathBuf::from)
}

pub(crate) struct Fault {
    is_partial: bool,
}

impl Fault {
    /// Replaces the result of the call that `thread` is about to leave.
    pub(crate) fn inject(&self, thread: Pid) -> nix::Result<()> {
        let mut registers = ptrace::getregs(thread)?;
        #[cfg(target_arch = "x86_64")]
        let result = &mut registers.rax;
        #[cfg(target_arch = "aarch64")]
        let result = &mut registers.regs[0];
        #[cfg(target_arch = "riscv64")]
        let result = &mut registers.a0;
        let bytes = *result as i64;
        let changed = if self.is_partial && bytes > 1 { bytes / 2 } else { -i64::from(libc::EIO) };
        *result = changed as u64;
        ptrace::setregs(thread, registers)
    }
}
