//! Runs the child process under ptrace, and kills it before a chosen file operation.
//!
//! A seccomp filter stops the child's threads at each system call that may change a file. The tracer lets one
//! such call run at a time, so it sees the files between any two of them. If reads must fail, the filter
//! stops those too.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{ErrorKind, Read, Seek};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::libc::{self, c_long};
use nix::sys::ptrace::{self, Event, Options};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, gettid};
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule,
};

use super::disk_image::DiskImage;
use super::read_faults::{Fault, READS, ReadFaults};
use super::requests::{Reply, Request, receive, send};

pub(crate) const DIRECTORY_VARIABLE: &str = "CRASH_TEST_DIRECTORY";
pub(crate) const UNCHECKED_VARIABLE: &str = "CRASH_TEST_UNCHECKED";
pub(crate) const READS_VARIABLE: &str = "CRASH_TEST_READS";
/// A child that takes this long for one request hangs.
const REPLY_MAX: Duration = Duration::from_secs(300);

/// The calls that change a file's content. Their first argument is the file.
const WRITES: [c_long; 6] = [
    libc::SYS_write,
    libc::SYS_writev,
    libc::SYS_pwrite64,
    libc::SYS_pwritev,
    libc::SYS_ftruncate,
    libc::SYS_fallocate,
];
const SYNCS: [c_long; 2] = [libc::SYS_fsync, libc::SYS_fdatasync];
/// The calls that change a directory, apart from those that create a file by opening it.
const NAME_CHANGES: &[c_long] = &[
    libc::SYS_renameat,
    libc::SYS_renameat2,
    libc::SYS_unlinkat,
    libc::SYS_mkdirat,
    libc::SYS_linkat,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_rename,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_unlink,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_mkdir,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_rmdir,
];

/// The tracer has killed the child, so the last request may or may not have taken effect.
#[derive(Debug)]
pub(crate) struct Crashed;

/// The running child process.
pub(crate) struct Child {
    socket: UnixStream,
    pid: Pid,
    stderr: File,
    /// The tracer's thread. It returns the disk, and whether it has killed the child.
    tracer: Option<JoinHandle<(DiskImage, bool)>>,
    disk: Option<DiskImage>,
    pub requests: u64,
}

/// Makes the calling thread of the child, and all threads that it starts, stop at every file operation.
pub(crate) fn submit(socket: &UnixStream, stops_at_reads: bool) {
    send(socket, &gettid().as_raw()).unwrap();
    // Without a tracer, the filter would make the calls fail.
    receive::<()>(socket).unwrap();
    let mut calls: BTreeMap<_, _> =
        WRITES.iter().chain(&SYNCS).chain(NAME_CHANGES).map(|it| (*it, vec![])).collect();
    if stops_at_reads {
        calls.extend(READS.map(|call| (call, vec![])));
    }
    let creates = libc::O_CREAT as u64;
    let creates = SeccompCondition::new(2, SeccompCmpArgLen::Dword, SeccompCmpOp::MaskedEq(creates), creates);
    calls.insert(libc::SYS_openat, vec![SeccompRule::new(vec![creates.unwrap()]).unwrap()]);
    let architecture = std::env::consts::ARCH.try_into().unwrap();
    let filter = SeccompFilter::new(calls, SeccompAction::Allow, SeccompAction::Trace(0), architecture);
    seccompiler::apply_filter(&BpfProgram::try_from(filter.unwrap()).unwrap()).unwrap();
}

impl Child {
    /// Starts the child on `disk`. It is killed after `limit` file operations, if that is given. The
    /// `faults` hit the thread that executes the requests.
    pub(crate) fn start(
        disk: DiskImage,
        limit: Option<u64>,
        is_unchecked: bool,
        faults: Option<ReadFaults>,
    ) -> Child {
        let ((socket, far_end), stderr) = (UnixStream::pair().unwrap(), tempfile::tempfile().unwrap());
        socket.set_read_timeout(Some(REPLY_MAX)).unwrap();
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args([
            "--exact",
            "tests::crashes::executor::child_process_that_executes_crash_test_requests",
            "--ignored",
            "--nocapture",
        ]);
        command.env(DIRECTORY_VARIABLE, disk.root()).envs(is_unchecked.then_some((UNCHECKED_VARIABLE, "1")));
        command.envs(faults.is_some().then_some((READS_VARIABLE, "1")));
        command.stdin(OwnedFd::from(far_end)).stdout(Stdio::null()).stderr(stderr.try_clone().unwrap());
        let ((sender, receiver), greeting) = (std::sync::mpsc::channel(), socket.try_clone().unwrap());
        // Only the thread that has attached to a process can trace it.
        let tracer = std::thread::spawn(move || {
            let pid = Pid::from_raw(command.spawn().map(|child| child.id()).unwrap() as i32);
            drop(command);
            let options = Options::PTRACE_O_TRACESECCOMP
                | Options::PTRACE_O_TRACECLONE
                | Options::PTRACE_O_TRACESYSGOOD
                | Options::PTRACE_O_EXITKILL;
            let executor = Pid::from_raw(receive(&greeting).unwrap());
            ptrace::seize(executor, options).expect("ptrace is allowed");
            send(&greeting, &()).unwrap();
            sender.send(pid).unwrap();
            trace((pid, executor), disk, limit, faults)
        });
        Child { socket, pid: receiver.recv().unwrap(), stderr, tracer: Some(tracer), disk: None, requests: 0 }
    }

    /// Sends a request and returns the reply. Panics if the child fails or hangs.
    pub(crate) fn ask(&mut self, request: &Request) -> Result<Reply, Crashed> {
        self.requests += 1;
        let error = match send(&self.socket, request).and_then(|()| receive(&self.socket)) {
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };
        let shown: String = format!("{request:?}").chars().take(200).collect();
        assert_ne!(error.kind(), ErrorKind::WouldBlock, "the child hangs in {shown}");
        let (disk, is_killed) = self.tracer.take().unwrap().join().unwrap();
        self.disk = Some(disk);
        let mut stderr = String::new();
        self.stderr.rewind().and_then(|()| self.stderr.read_to_string(&mut stderr)).unwrap();
        assert!(is_killed && stderr.is_empty(), "the child failed in {shown}: {stderr}");
        Err(Crashed)
    }

    /// Kills the child if it still runs, and returns its disk.
    pub(crate) fn end(mut self) -> DiskImage {
        self.stop();
        self.disk.take().unwrap()
    }

    fn stop(&mut self) {
        if let Some(tracer) = self.tracer.take() {
            // The signal fails only if the tracer has just ended the child.
            let _ = kill(self.pid, Signal::SIGKILL);
            self.disk = tracer.join().ok().map(|(disk, _)| disk);
        }
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Waits for a thread of the child. Children of other threads of this process belong to other tests.
fn wait(thread: Option<Pid>) -> nix::Result<WaitStatus> {
    waitpid(thread, Some(WaitPidFlag::__WALL | WaitPidFlag::__WNOTHREAD))
}

/// Traces the child until it has ended. Errors of ptrace are ignored, because they mean that it is dying.
fn trace(
    (child, executor): (Pid, Pid),
    mut disk: DiskImage,
    mut limit: Option<u64>,
    mut faults: Option<ReadFaults>,
) -> (DiskImage, bool) {
    let (mut is_killed, mut running) = (false, None);
    // The threads that are stopped before a file operation. Only the `running` thread is inside one.
    let mut waiting = std::collections::VecDeque::new();
    while let Ok(status) = wait(None) {
        match status {
            WaitStatus::PtraceEvent(thread, _, event) if event == Event::PTRACE_EVENT_SECCOMP as i32 => {
                waiting.push_back(thread);
            }
            WaitStatus::PtraceSyscall(thread) => {
                if let Some((_, operation)) = running.take_if(|(it, _)| *it == thread) {
                    match operation {
                        Operation::NameChange => disk.note_names(),
                        Operation::Sync(file) => disk.note_sync(&file),
                        Operation::FailedRead(fault) => drop(fault.inject(thread)),
                        Operation::Write => {}
                    }
                }
                let _ = ptrace::cont(thread, None);
            }
            WaitStatus::PtraceEvent(thread, ..) => drop(ptrace::cont(thread, None)),
            WaitStatus::Stopped(thread, signal) => drop(ptrace::cont(thread, signal)),
            _ => {}
        }
        while running.is_none() && !is_killed {
            let Some(thread) = waiting.pop_front() else { break };
            let faults = faults.as_mut().filter(|_| thread == executor);
            let Some(operation) = Operation::of(thread, &disk, faults) else {
                let _ = ptrace::cont(thread, None);
                continue;
            };
            if limit == Some(0) {
                is_killed = kill(child, Signal::SIGKILL).is_ok();
            } else {
                limit = limit.map(|limit| limit - 1);
                running = ptrace::syscall(thread, None).is_ok().then_some((thread, operation));
            }
        }
    }
    (disk, is_killed)
}

enum Operation {
    Write,
    /// A sync of the file that this link in `/proc` leads to.
    Sync(PathBuf),
    NameChange,
    FailedRead(Fault),
}

impl Operation {
    /// Returns the operation at which the thread has stopped, or `None` if it does not concern the disk or
    /// is a read that succeeds.
    fn of(thread: Pid, disk: &DiskImage, faults: Option<&mut ReadFaults>) -> Option<Operation> {
        let call = fs::read_to_string(format!("/proc/{thread}/syscall")).ok()?;
        let mut fields = call.split_whitespace();
        let number: c_long = fields.next()?.parse().ok()?;
        let mut argument = || u64::from_str_radix(fields.next()?.strip_prefix("0x")?, 16).ok();
        if READS.contains(&number) {
            let arguments = [argument()?, argument()?];
            return faults?.choose(thread, number, arguments, disk.root()).map(Operation::FailedRead);
        }
        if !WRITES.contains(&number) && !SYNCS.contains(&number) {
            return Some(Operation::NameChange);
        }
        let descriptor = argument()?;
        let file = PathBuf::from(format!("/proc/{thread}/fd/{descriptor}"));
        let is_on_disk = fs::read_link(&file).ok()?.starts_with(disk.root());
        is_on_disk.then(|| if SYNCS.contains(&number) { Operation::Sync(file) } else { Operation::Write })
    }
}
