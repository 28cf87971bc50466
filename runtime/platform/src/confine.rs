//! Installs a seccomp filter that denies dangerous system calls to a node. The systemd unit restricts more
//! than this. Under dkcd's own supervisor or any other, this filter is the only restriction on a compromised
//! process.
//!
//! The filter is a deny list, because the calls that libraries make change with their versions. A server that
//! fails on a new, harmless call is worse than the protection that an allow list would add.
//!
//! *Invariant:* the filter is installed before the first thread starts and before the operator's command
//! runs. It cannot be removed.

use std::collections::BTreeMap;

use nix::errno::Errno;
use nix::libc::{self, c_long};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

/// The system calls that a node never needs. They change the machine, inspect other processes, or have a
/// history of kernel exploits. They fail with `EPERM`, so that a program that can do without them continues.
const FORBIDDEN_SYSCALLS: &[c_long] = &[
    // File systems and swap.
    libc::SYS_mount,
    libc::SYS_umount2,
    libc::SYS_pivot_root,
    libc::SYS_chroot,
    libc::SYS_open_tree,
    libc::SYS_move_mount,
    libc::SYS_fsopen,
    libc::SYS_fsconfig,
    libc::SYS_fsmount,
    libc::SYS_fspick,
    libc::SYS_mount_setattr,
    libc::SYS_open_by_handle_at,
    libc::SYS_quotactl,
    libc::SYS_swapon,
    libc::SYS_swapoff,
    // The kernel, and the machine as a whole.
    libc::SYS_init_module,
    libc::SYS_finit_module,
    libc::SYS_delete_module,
    libc::SYS_kexec_load,
    libc::SYS_kexec_file_load,
    libc::SYS_reboot,
    libc::SYS_syslog,
    libc::SYS_acct,
    libc::SYS_settimeofday,
    libc::SYS_clock_settime,
    libc::SYS_clock_adjtime,
    libc::SYS_adjtimex,
    libc::SYS_sethostname,
    libc::SYS_setdomainname,
    // Other processes, namespaces and keys.
    libc::SYS_ptrace,
    libc::SYS_process_vm_readv,
    libc::SYS_process_vm_writev,
    libc::SYS_unshare,
    libc::SYS_setns,
    libc::SYS_personality,
    libc::SYS_add_key,
    libc::SYS_request_key,
    libc::SYS_keyctl,
    // Interfaces with a history of kernel exploits.
    libc::SYS_bpf,
    libc::SYS_perf_event_open,
    libc::SYS_userfaultfd,
    libc::SYS_io_uring_setup,
    libc::SYS_io_uring_enter,
    libc::SYS_io_uring_register,
];

/// Confines this thread, and all threads and processes that it starts. Does nothing if the thread is already
/// confined, for example by systemd.
pub fn begin() {
    if is_confined() {
        return;
    }
    // The kernel may be old or lack seccomp. An unconfined node is better than a node that does not start.
    if let Err(error) = confine() {
        tracing::warn!(%error, "system calls are not restricted");
    }
}

/// Returns whether this thread has `no_new_privs` set and any seccomp filter installed.
fn is_confined() -> bool {
    let status = std::fs::read_to_string("/proc/thread-self/status").unwrap_or_default();
    let has_field = |name: &str, value: &str| {
        status.lines().any(|line| line.strip_prefix(name).is_some_and(|text| text.trim() == value))
    };
    has_field("NoNewPrivs:", "1") && has_field("Seccomp:", "2")
}

/// Installs the filter. seccompiler sets `no_new_privs` first, which the kernel requires of unprivileged
/// callers.
fn confine() -> Result<(), seccompiler::Error> {
    let refused = SeccompAction::Errno(Errno::EPERM as u32);
    let rules: BTreeMap<c_long, Vec<_>> = FORBIDDEN_SYSCALLS.iter().map(|call| (*call, Vec::new())).collect();
    let architecture = std::env::consts::ARCH.try_into()?;
    let program: BpfProgram =
        SeccompFilter::new(rules, SeccompAction::Allow, refused, architecture)?.try_into()?;
    seccompiler::apply_filter(&program)
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Output};

    use super::*;

    /// Runs a program that calls `personality`, which needs no privilege.
    fn without_randomised_addresses() -> Output {
        Command::new("setarch").args([std::env::consts::ARCH, "-R", "true"]).output().expect("util-linux")
    }

    #[test]
    fn forbidden_system_calls_fail_in_a_node_and_its_children() {
        let before = without_randomised_addresses();
        assert!(before.status.success(), "{before:?}");
        // Confine only a new thread, so that the other tests are not affected.
        let confined = std::thread::spawn(|| {
            begin();
            assert!(is_confined());
            let refused = without_randomised_addresses();
            let text = String::from_utf8_lossy(&refused.stderr);
            assert!(!refused.status.success() && text.contains("Operation not permitted"), "{refused:?}");
            assert!(Command::new("true").status().expect("it runs").success());
        });
        confined.join().expect("as expected");
        assert!(without_randomised_addresses().status.success());
    }
}
