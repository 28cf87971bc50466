//! Runs the examples in `docs/src/applications` with real clients. All pages share one playground, and each
//! page continues with the pairs and keys that the earlier pages created.
//! *Invariant:* every fenced block is either a console block, which is played, or a source file that a
//! command on its page runs.

mod addresses;
mod snippets;

use std::fs::File;
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use crate::clients::LIBRARIES;
use crate::console_blocks::{Page, Place, Step};
use crate::procedures::played_in;
use crate::support::terminal::Terminal;
use crate::support::wait_for;
use crate::tutorial::BOOK_COLUMNS;
use addresses::Addresses;
use snippets::snippets;

const PAGES: &str = "docs/src/applications";
const DKC: &str = env!("CARGO_BIN_EXE_dkc");
/// The playground's directory as a page would show it.
const SHOWN_DIRECTORY: &str = "/tmp/dkc-play-1000/4f86";
/// Time limit for one shell command, and for a server of an example to open its port.
const LIMIT: Duration = Duration::from_secs(90);

/// A reader with the playground's prompt in one terminal and a shell in another.
struct Reader {
    /// The shell's working directory, which holds the source files.
    home: tempfile::TempDir,
    addresses: Addresses,
    playground: Option<Playground>,
    /// The commands that the current page started with `&`.
    background: Vec<Child>,
    /// The confirmation word with which the next question is answered.
    word: Option<String>,
}

struct Playground {
    terminal: Terminal,
    directory: String,
}

impl Reader {
    fn new() -> Reader {
        let home = tempfile::tempdir().expect("a working directory");
        Reader { home, addresses: Addresses::choose(), playground: None, background: Vec::new(), word: None }
    }

    fn follow(&mut self, path: &str) {
        let text = std::fs::read_to_string(path).expect("a page");
        for snippet in snippets(&text).unwrap_or_else(|problem| panic!("{path}: {problem}")) {
            let code = self.addresses.to_actual(&snippet.code);
            std::fs::write(self.home.path().join(&snippet.file), code).expect("a source file");
        }
        Page::read(path).play(self);
        self.stop_background();
    }

    fn playground(&mut self) -> &mut Playground {
        self.playground.as_mut().expect("the first page starts a playground")
    }

    fn start_playground(&mut self) -> String {
        let home = self.home.path().display().to_string();
        let inventory = format!("{home}/inventory");
        let environment = [
            ("DKC_INVENTORY", inventory.as_str()),
            ("XDG_STATE_HOME", home.as_str()),
            ("NO_COLOR", "1"),
            ("LC_ALL", "C.UTF-8"),
        ];
        let mut terminal = Terminal::start_wide(BOOK_COLUMNS, &[DKC, "playground"], &environment);
        let seen = terminal.read_until_prompt(|| panic!("the playground asks no question"));
        let inventory = seen.split_whitespace().find(|word| word.ends_with("/inventory"));
        let directory = inventory.and_then(|path| path.strip_suffix("/inventory"));
        let directory = directory.unwrap_or_else(|| panic!("no inventory in {seen}")).to_owned();
        self.playground = Some(Playground { terminal, directory });
        seen
    }

    /// A command in the reader's shell. Both of its output streams go to `output`.
    fn command(&mut self, args: &[&str], output: File) -> Command {
        let programs = Path::new(DKC).parent().expect("a directory").display();
        let mut command = Command::new(args[0]);
        command
            .args(&args[1..])
            .current_dir(self.home.path())
            // Only Debian's `python3` has the client libraries.
            .env("PATH", format!("{programs}:/usr/bin:{}", std::env::var("PATH").unwrap_or_default()))
            .env("DKC_INVENTORY", format!("{}/inventory", self.playground().directory))
            .env("XDG_STATE_HOME", self.home.path())
            .env("LC_ALL", "C.UTF-8")
            // Makes `redis-cli` format replies as it does on a terminal.
            .env("FAKETTY", "1")
            .envs(LIBRARIES)
            .envs(crate::support::shared::node_environment())
            .stdin(Stdio::null())
            .stdout(output.try_clone().expect("a second handle"))
            .stderr(output);
        command
    }

    /// Runs a line to its end. It must succeed, so that `UPDATE=1` never records a failure as the output.
    fn run_in_shell(&mut self, line: &str) -> String {
        let path = self.home.path().join("foreground.log");
        let output = File::create(&path).expect("a log file");
        let seconds = LIMIT.as_secs().to_string();
        let args = ["timeout", &seconds, "bash", "-o", "pipefail", "-c", line];
        let status = self.command(&args, output).status().expect("a shell");
        let seen = std::fs::read_to_string(path).expect("text");
        assert!(status.success(), "`{line}` ended with {status}:\n{seen}");
        seen
    }

    fn run_at_prompt(&mut self, line: &str) -> String {
        let mut word = self.word.take();
        let seen = self.playground().terminal.run(line, || word.take().unwrap_or("y".into()));
        assert!(!seen.contains("error[DKC-"), "`{line}` failed:\n{seen}");
        seen
    }

    fn background_log(&self) -> PathBuf {
        self.home.path().join("background.log")
    }

    /// Starts a worker or a server. Its log is not compared with the page, only shown if the test fails.
    fn start_in_background(&mut self, line: &str) -> String {
        let log = File::options().create(true).append(true).open(self.background_log()).expect("a log file");
        let child = self.command(&["bash", "-c", line], log).process_group(0).spawn().expect("a shell");
        self.background.push(child);
        String::new()
    }

    fn stop_background(&mut self) {
        for mut child in self.background.drain(..) {
            // The group includes the processes that a worker has forked. It may be empty already.
            let _ = killpg(Pid::from_raw(child.id() as i32), Signal::SIGKILL);
            let _ = child.wait();
        }
    }
}

impl Place for Reader {
    fn run(&mut self, step: &Step) -> String {
        let line = self.addresses.to_actual(&step.line);
        let seen = match (step.prompt.as_str(), line.strip_suffix(" &")) {
            ("$ ", _) if line == "dkc playground" => self.start_playground(),
            ("$ ", Some(line)) => self.start_in_background(line),
            ("$ ", None) => self.run_in_shell(&line),
            _ => self.run_at_prompt(&line),
        };
        let seen = seen.replace(&self.playground().directory, SHOWN_DIRECTORY);
        self.addresses.to_shown(&seen)
    }

    fn prompt(&mut self) -> String {
        self.playground().terminal.shell_prompt()
    }

    fn run_directive(&mut self, directive: &str) {
        match self.addresses.to_actual(directive).split(' ').collect::<Vec<_>>()[..] {
            [address, "starts", "listening"] => {
                wait_for(address, LIMIT, || TcpStream::connect(address).ok());
            }
            // The time within which every slave applies a change to users or functions.
            ["a", "second", "passes"] => std::thread::sleep(Duration::from_secs(1)),
            ["the", "reader", "knows", "the", "word"] => {
                self.word = Some(crate::recover::word(&self.run_in_shell("dkc deploy --dry-run")));
            }
            _ => panic!("unknown remark: {directive}"),
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.stop_background();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.background_log()).unwrap_or_default();
            eprintln!("--- output of the background commands\n{log}");
        }
        // The playground stops its nodes and removes its directory when it is terminated.
        if let Some(Playground { terminal, .. }) = &mut self.playground {
            terminal.terminate();
            terminal.ends();
        }
    }
}

#[test]
#[ignore = "needs several servers and clients"]
fn every_example_for_applications_runs_as_documented() {
    let mut reader = Reader::new();
    played_in(PAGES).for_each(|path| reader.follow(path));
}

#[test]
fn every_code_block_on_the_pages_for_applications_is_run() {
    let mut source_files = 0;
    for entry in std::fs::read_dir(PAGES).expect("the pages") {
        let path = entry.expect("a page").path().display().to_string();
        let text = std::fs::read_to_string(&path).expect("text");
        source_files += snippets(&text).unwrap_or_else(|problem| panic!("{path}: {problem}")).len();
        let is_played = played_in(PAGES).any(|played| played == path);
        assert!(is_played || !text.contains("```"), "{path} has examples, so add it to PLAYED");
    }
    assert!(source_files > 10, "only {source_files} source files");
}
