//! Reads facts from the host, and remembers which of them a sandbox hides. `status` reports those.
//!
//! *Invariant:* no read of a [`Fact`] fails in silence.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;

use parking_lot::Mutex;

/// Something that a node reads from its host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fact {
    BootId,
    BootTime,
    Cores,
    DiskSize,
    Io,
    Memory,
    Packets,
    Resident,
    Sockets,
}

static UNREADABLE: Mutex<BTreeMap<Fact, String>> = Mutex::new(BTreeMap::new());

impl Fact {
    /// Returns the fact's name, and what goes wrong without it.
    fn described(self) -> (&'static str, &'static str) {
        const CLOCK: &str = "a restart during a jump of the clock can expire keys early";
        match self {
            Fact::BootId => ("the host's boot id", CLOCK),
            Fact::BootTime => ("the time since the boot", CLOCK),
            Fact::Cores => ("the number of cores", "it uses only one"),
            Fact::DiskSize => ("the size of its disk", "it cannot adapt its log to a small disk"),
            Fact::Io => ("its I/O counters", "a long start can look like a hang"),
            Fact::Memory => ("the host's memory", "a host that is too small goes unnoticed"),
            Fact::Packets => ("the TCP counters", "lossy and slow links go unnoticed"),
            Fact::Resident => ("its own memory", "it cannot keep within its memory budget"),
            Fact::Sockets => ("the socket table", "it cannot share its connections fairly among clients"),
        }
    }

    /// Returns the result of reading this fact. Logs the first of a series of failures.
    pub fn known<T>(self, read: Result<T, impl Display>) -> Option<T> {
        let error = match read {
            Ok(value) => {
                UNREADABLE.lock().remove(&self);
                return Some(value);
            }
            Err(error) => error,
        };
        let (name, consequence) = self.described();
        let report = format!("cannot read {name} ({error}), so {consequence}");
        if UNREADABLE.lock().insert(self, report.clone()).is_none() {
            tracing::warn!("{report}");
        }
        None
    }

    /// Reads this fact from a file.
    pub fn in_file<T>(self, path: &str, parse: impl FnOnce(String) -> Option<T>) -> Option<T> {
        self.known(parse_file(path, parse))
    }
}

fn parse_file<T>(path: &str, parse: impl FnOnce(String) -> Option<T>) -> Result<T, String> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("{path}: {}", error.kind()))?;
    parse(text).ok_or_else(|| format!("{path}: unexpected content"))
}

/// Returns a sentence for each fact whose last read has failed.
pub fn unreadable() -> Vec<String> {
    UNREADABLE.lock().values().cloned().collect()
}

pub fn boot_id() -> Option<String> {
    Fact::BootId.in_file("/proc/sys/kernel/random/boot_id", Some)
}

/// Returns the processors that the affinity and the cgroup of this process allow.
pub fn cores() -> usize {
    Fact::Cores.known(std::thread::available_parallelism()).map_or(1, usize::from)
}

/// Returns the size of the file system that has this directory.
pub fn disk_bytes(directory: &Path) -> Option<u64> {
    let disk = Fact::DiskSize.known(nix::sys::statvfs::statvfs(directory))?;
    Some(disk.blocks() * disk.fragment_size())
}

/// Returns the bytes that this process has read and written with system calls.
pub fn io_bytes() -> Option<u64> {
    let count = |line: &str| line.split_once("char: ")?.1.parse::<u64>().ok();
    Fact::Io.in_file("/proc/self/io", |counters| Some(counters.lines().filter_map(count).sum()))
}

/// Returns the memory of the whole machine. Only the file knows a container's, but a slave's unit hides it.
pub fn memory_bytes() -> Option<u64> {
    let total = |report: String| {
        let total = report.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
        Some(total.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
    };
    let of_kernel = |_| nix::sys::sysinfo::sysinfo().map(|info| info.ram_total());
    Fact::Memory.known(parse_file("/proc/meminfo", total).or_else(of_kernel))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_read_is_reported_until_one_succeeds() {
        let reports = || Vec::from_iter(unreadable().into_iter().filter(|report| report.contains("boot id")));
        assert_eq!(Fact::BootId.in_file("/proc/missing", Some), None);
        assert_eq!(
            reports(),
            [
                "cannot read the host's boot id (/proc/missing: entity not found), so a restart during a jump of \
              the clock can expire keys early"
            ]
        );
        assert!(boot_id().is_some() && reports().is_empty());
    }
}
