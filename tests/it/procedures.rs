//! Runs the procedures of the book line by line on real hosts. All pages share one lab and run in the order
//! of [`PLAYED`], so each page starts in the state that the previous page left.

use std::time::Duration;

use crate::console_blocks::{ALL_RUN, Page, Place, Step, wait_until_all_run};
use crate::support::lab::Lab;
use crate::support::terminal::Terminal;
use crate::support::wait_for;
use crate::tutorial::BOOK_COLUMNS;
use crate::upgrade::RELEASE_JSON;

/// The pages with console blocks, in the order in which they are played. That differs from the order of the
/// book. The pages for applications are played by `examples`.
pub const PLAYED: [&str; 24] = [
    "docs/src/operations/step-by-step.md",
    "docs/src/operations/go-live.md",
    "docs/src/operations/members.md",
    "docs/src/operations/configuration.md",
    "docs/src/operations/upgrade.md",
    "docs/src/operations/certificates.md",
    "docs/src/operations/security.md",
    "docs/src/operations/backup.md",
    "docs/src/operations/restore-reference.md",
    "docs/src/operations/copying-data.md",
    "docs/src/operations/slaves.md",
    "docs/src/operations/dead-server.md",
    "docs/src/operations/lost.md",
    "docs/src/operations/monitoring.md",
    "docs/src/operations/scripts.md",
    "docs/src/applications/connect.md",
    "docs/src/applications/memcached.md",
    "docs/src/applications/redis.md",
    "docs/src/applications/scripts-channels-streams.md",
    "docs/src/applications/users.md",
    "docs/src/applications/quotas.md",
    "docs/src/applications/moving-in.md",
    "docs/src/applications/reads.md",
    "docs/src/applications/other-hosts.md",
];

pub fn played_in(directory: &str) -> impl Iterator<Item = &'static str> {
    PLAYED.into_iter().filter(move |path| path.starts_with(directory))
}

/// The hosts and servers of c0 at the point where the page about losses reaches the loss of the quorum.
const SERVERS_OF_C0: [(&str, &str); 3] = [("h1", "c0-0"), ("h2", "c0-1"), ("h5", "c0-3")];

/// An operator on the admin's machine, with a prompt and a shell, who may log in to hosts as `dkc`.
pub struct Operator {
    pub lab: Lab,
    prompt: Option<Terminal>,
}

impl Operator {
    pub fn at(lab: Lab) -> Operator {
        Operator { lab, prompt: None }
    }

    pub fn open(&mut self) -> String {
        let mut terminal = self.lab.terminal_wide(BOOK_COLUMNS, &[]);
        let seen = terminal.read_until_prompt(|| panic!("nothing is asked"));
        self.prompt = Some(terminal);
        seen
    }

    /// Runs a line in a shell on the admin's machine.
    fn shell(&self, line: &str) -> String {
        let dkc = format!("dkc() {{ {} \"$@\"; }}", self.lab.dkc_line());
        self.lab.sh("admin", &format!("exec 2>&1; cd /root; {dkc}; {line}")).stdout
    }

    /// Kills a host, and waits until the other servers have noticed.
    fn lose(&self, host: &str) {
        self.lab.run(&["kill", host]).ok();
        wait_for("the ring to have the server of the lost host DOWN", Duration::from_secs(60), || {
            let output = self.lab.dkc("status cluster -n c0 -o json").stdout;
            output.contains("[DOWN]").then_some(())
        });
    }

    /// Simulates a power cut that only the disk of the first server survives.
    fn lose_all_but_one(&self) {
        for (host, node) in SERVERS_OF_C0 {
            // The brackets keep the pattern from matching the shell that runs it.
            let (first, rest) = node.split_at(1);
            self.on(host, &format!("pkill -9 -f '[{first}]{rest}$'"));
        }
        for (host, node) in &SERVERS_OF_C0[1..] {
            self.on(host, &format!("mv /var/lib/dkc/{node} /var/lib/dkc/.{node}"));
        }
    }

    fn bring_back(&self) {
        for (host, node) in &SERVERS_OF_C0[1..] {
            self.on(host, &format!("mv /var/lib/dkc/.{node} /var/lib/dkc/{node}"));
        }
        for (host, node) in SERVERS_OF_C0 {
            let dir = format!("/var/lib/dkc/{node}");
            self.on(host, &format!("{dir}/dkcd supervise --dir {dir} </dev/null"));
        }
    }

    /// Writes a copy of the hosts' program that reports another release.
    fn make_release(&self, file: &str) {
        const NEXT: &str = "0.7.0";
        let (from, to) = (RELEASE_JSON, RELEASE_JSON.replace(env!("CARGO_PKG_VERSION"), NEXT));
        let get =
            "ssh -o BatchMode=yes -o StrictHostKeyChecking=accept-new dkc@h1 cat /var/lib/dkc/c0-0/dkcd";
        // The host prints a greeting first, which must be removed.
        let line =
            format!("{get} | LC_ALL=C sed '1s/^[ -~]*//; s/{from}/{to}/g' > {file} && chmod 755 {file}");
        self.lab.sh("admin", &line).ok();
    }

    /// Runs a line in a shell on a host, as its login user.
    fn on(&self, host: &str, line: &str) -> String {
        let line = format!("exec 2>&1; cd /home/dkc; {line}");
        let args = ["service", "dkc", host, "env", "HOME=/home/dkc", "sh", "-c", &line];
        self.lab.run(&args).stdout
    }
}

/// Returns the host of a prompt. For example, `10.77.0.14$ ` is h4.
fn host_of(prompt: &str) -> String {
    let last = prompt.trim_end_matches("$ ").rsplit('.').next().and_then(|byte| byte.parse::<u8>().ok());
    format!("h{}", last.unwrap_or_else(|| panic!("no host has the prompt {prompt}")) - 10)
}

impl Place for Operator {
    fn run(&mut self, step: &Step) -> String {
        let mut answers = step.answers().into_iter();
        let mut answer = || answers.next().unwrap_or_else(|| "y".into());
        match (&mut self.prompt, step.prompt.as_str()) {
            (_, "$ ") if step.line == "dkc" => self.open(),
            (_, "$ ") => self.shell(&step.line),
            (Some(terminal), prompt) if prompt.starts_with("(dkc") => terminal.run(&step.line, &mut answer),
            (None, prompt) if prompt.starts_with("(dkc") => panic!("no prompt {prompt}"),
            (_, prompt) => self.on(&host_of(prompt), &step.line),
        }
    }

    fn prompt(&mut self) -> String {
        self.prompt.as_mut().expect("a prompt").shell_prompt()
    }

    fn run_directive(&mut self, directive: &str) {
        if directive == ALL_RUN {
            return wait_until_all_run(|| self.lab.dkc("status --short").stdout);
        }
        match directive.split(' ').collect::<Vec<_>>().as_slice() {
            ["lose", host] => self.lose(host),
            ["only", "No.0", "of", "c0", "is", "left"] => self.lose_all_but_one(),
            ["all", "servers", "of", "c0", "are", "back"] => self.bring_back(),
            ["the", "next", "release", "is", "in", file] => self.make_release(file),
            ["copy", file, host] => {
                let address = format!("dkc@{host}");
                let copy = format!(
                    "scp -q -o BatchMode=yes -o StrictHostKeyChecking=accept-new /root/{file} {address}:"
                );
                self.lab.sh("admin", &copy).ok();
            }
            _ => panic!("unknown: {directive}"),
        }
    }
}

#[test]
#[ignore = "needs root for a lab"]
fn every_procedure_works_as_documented() {
    let mut operator = Operator::at(Lab::up(6, &[]));
    for path in played_in("docs/src/operations") {
        let page = Page::read(path);
        assert!(!page.steps().is_empty(), "{path}");
        page.play(&mut operator);
    }
}
