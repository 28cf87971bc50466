//! Measures and trims the memory of this process.

use crate::host::Fact;

/// Returns the resident memory in bytes, or 0 if the kernel does not report it.
pub fn resident_bytes() -> u64 {
    let pages =
        Fact::Resident.in_file("/proc/self/statm", |text| text.split(' ').nth(1)?.parse::<u64>().ok());
    let page_bytes = nix::unistd::sysconf(nix::unistd::SysconfVar::PAGE_SIZE).ok().flatten().unwrap_or(4096);
    pages.unwrap_or(0) * page_bytes as u64
}

/// Limits the number of the allocator's arenas, and turns fast bins off. Call it before the threads start.
///
/// glibc would create up to eight for each core, and no arena can use another one's free memory. A node's
/// tasks move between threads, so each arena would grow to the size of the memtables and the caches.
///
/// glibc merges all blocks of the fast bins at once, while it holds the arena's lock. After a large command
/// has freed millions of blocks, that would stall the thread that sends heartbeats.
#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "neither nix nor rustix wraps mallopt")]
pub fn configure_arenas(count: usize) {
    for (option, value) in [(nix::libc::M_ARENA_MAX, count as i32), (nix::libc::M_MXFAST, 0)] {
        // SAFETY: the call only sets a number, under the lock of the main arena.
        unsafe { nix::libc::mallopt(option, value) };
    }
}

/// Does nothing, because other C libraries have no arenas.
#[cfg(not(target_env = "gnu"))]
pub fn configure_arenas(_count: usize) {}

/// Returns the allocator's free pages to the system. Otherwise glibc keeps all free pages below a block that
/// is in use.
#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "neither nix nor rustix wraps malloc_trim")]
pub fn release_free_memory() {
    // SAFETY: the function has no preconditions, and is thread-safe.
    unsafe { nix::libc::malloc_trim(0) };
}

/// Does nothing, because other C libraries have no such call.
#[cfg(not(target_env = "gnu"))]
pub fn release_free_memory() {}
