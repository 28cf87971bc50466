//! What a node can never do, whoever starts it. A unit of systemd says more than this; where dkcd's own
//! supervisor or another one starts the node, this is all that somebody who took it over would be refused.
//! *Invariant:* it holds before the first thread and before the operator's command runs, and can never be
//! taken back.
//!
//! The filter lists what is refused, not what is allowed: the calls of libraries change with their versions,
//! and a server that a new call ends is worse than what the rest would add.

use std::collections::BTreeMap;

use nix::errno::Errno;
use nix::libc::{self, c_long};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

/// System calls that no part of a node makes: they change the machine, look into other processes, or have
/// been ways into the kernel. They fail as if the caller lacked the privilege, so that a program that can do
/// without them goes on.
const NEVER: &[c_long] = &[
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
    // Ways into the kernel.
    libc::SYS_bpf,
    libc::SYS_perf_event_open,
    libc::SYS_userfaultfd,
    libc::SYS_io_uring_setup,
    libc::SYS_io_uring_enter,
    libc::SYS_io_uring_register,
];

/// Confines this thread, and all threads and processes that it starts. Where systemd has done so, there is
/// nothing to add.
pub fn begin() {
    if is_confined() {
        return;
    }
    // An old kernel, or one without seccomp: a node that serves is worth more than one that does not.
    if let Err(error) = confine() {
        tracing::warn!(%error, "system calls are not restricted");
    }
}

/// New privileges are out of reach, and some filter is there.
fn is_confined() -> bool {
    let status = std::fs::read_to_string("/proc/thread-self/status").unwrap_or_default();
    let says = |name: &str, value: &str| {
        status.lines().any(|line| line.strip_prefix(name).is_some_and(|said| said.trim() == value))
    };
    says("NoNewPrivs:", "1") && says("Seccomp:", "2")
}

/// The library sets `no_new_privs` first, which the kernel asks of callers without privileges.
fn confine() -> Result<(), seccompiler::Error> {
    let refused = SeccompAction::Errno(Errno::EPERM as u32);
    let rules: BTreeMap<c_long, Vec<_>> = NEVER.iter().map(|call| (*call, Vec::new())).collect();
    let here = std::env::consts::ARCH.try_into()?;
    let program: BpfProgram = SeccompFilter::new(rules, SeccompAction::Allow, refused, here)?.try_into()?;
    seccompiler::apply_filter(&program)
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Output};

    use super::*;

    /// Changes its personality, which needs no privilege.
    fn without_randomised_addresses() -> Output {
        Command::new("setarch").args([std::env::consts::ARCH, "-R", "true"]).output().expect("util-linux")
    }

    #[test]
    fn what_no_node_does_is_refused_to_it_and_to_what_it_starts() {
        let before = without_randomised_addresses();
        assert!(before.status.success(), "{before:?}");
        // Only this thread: the other tests go on as they are.
        let confined = std::thread::spawn(|| {
            begin();
            assert!(is_confined());
            let refused = without_randomised_addresses();
            let said = String::from_utf8_lossy(&refused.stderr);
            assert!(!refused.status.success() && said.contains("Operation not permitted"), "{refused:?}");
            assert!(Command::new("true").status().expect("it runs").success());
        });
        confined.join().expect("as expected");
        assert!(without_randomised_addresses().status.success());
    }
}
