//! Runs a program on a pseudo terminal. A test types lines and waits for output, as a user would.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use nix::pty::{Winsize, openpty};
use parking_lot::Mutex;

use super::wait_for;

/// How long a test waits for a text: several times what a loaded machine needs.
const TIMEOUT: Duration = Duration::from_secs(90);

const ROWS: u16 = 50;
pub const COLUMNS: u16 = 140;

/// The sequence that turns bracketed paste on, which the line editor writes when it starts to read a line.
/// The prompt's own text is unsuitable, because it is redrawn with every key.
const EDITOR_READY: &str = "\x1b[?2004h";
const EDITOR_HAS_A_LINE: &str = "\x1b[?2004l";
/// The endings of questions. The typed answer follows them.
const QUESTIONS: [&str; 3] = ["[y/N]", "[Y/n]", "to continue:"];
/// More lines than any command writes.
const ALL_ROWS: u16 = 2000;

pub struct Terminal {
    child: Child,
    master: File,
    screen: Arc<Mutex<Vec<u8>>>,
    /// The thread that reads the output. It ends when no process has the terminal open.
    reader: std::thread::JoinHandle<()>,
    columns: u16,
    /// The amount of output that earlier expectations have consumed.
    seen: usize,
}

impl Terminal {
    pub fn start(args: &[&str], environment: &[(&str, &str)]) -> Terminal {
        Terminal::start_wide(COLUMNS, args, environment)
    }

    pub fn start_wide(columns: u16, args: &[&str], environment: &[(&str, &str)]) -> Terminal {
        let size = Winsize { ws_row: ROWS, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        let pty = openpty(Some(&size), None).expect("a pseudo terminal");
        let end = |fd: &OwnedFd| Stdio::from(fd.try_clone().expect("a copy of the terminal"));
        // setsid makes the terminal the controlling terminal of a new session, as a login does.
        let child = Command::new("setsid")
            .args(["-c", "-w"])
            .args(args)
            // Describe this terminal, regardless of the one from which the tests were started.
            .env("TERM", "xterm")
            .env("DKC_PAGER", "")
            .envs(super::shared::node_environment())
            .envs(environment.iter().copied())
            .stdin(end(&pty.slave))
            .stdout(end(&pty.slave))
            .stderr(end(&pty.slave))
            .spawn()
            .expect("setsid");
        drop(pty.slave);
        let master = File::from(pty.master);
        let screen = Arc::new(Mutex::new(Vec::new()));
        let (mut reader, sink) = (master.try_clone().expect("a copy of the terminal"), screen.clone());
        let reader = std::thread::spawn(move || {
            let mut piece = [0; 4096];
            while let Ok(n @ 1..) = reader.read(&mut piece) {
                sink.lock().extend_from_slice(&piece[..n]);
            }
        });
        Terminal { child, master, screen, reader, columns, seen: 0 }
    }

    pub fn resize(&mut self, columns: u16, rows: u16) -> &mut Terminal {
        let mut stty = Command::new("stty");
        stty.args(["cols", &columns.to_string(), "rows", &rows.to_string()]);
        assert!(stty.stdin(self.master.try_clone().expect("a copy")).status().expect("stty").success());
        self.columns = columns;
        self
    }

    pub fn echoes(&self) -> bool {
        let settings = nix::sys::termios::tcgetattr(&self.master).expect("a terminal");
        settings.local_flags.contains(nix::sys::termios::LocalFlags::ECHO)
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.screen.lock()).into_owned()
    }

    /// Returns the lines that are on the screen after all output so far.
    pub fn screen(&self) -> String {
        self.drawn(ROWS, &self.screen.lock())
    }

    fn drawn(&self, rows: u16, written: &[u8]) -> String {
        let mut parser = empty_screen(rows, self.columns);
        parser.process(written);
        parser.screen().contents()
    }

    /// Returns the prompt that the line editor draws before the input line.
    #[track_caller]
    pub fn shell_prompt(&self) -> String {
        wait_for("the prompt", TIMEOUT, || {
            let text = String::from_utf8_lossy(&self.screen.lock()[self.seen..]).into_owned();
            let start_index = text.find("(dkc")?;
            let end = text[start_index..].find(") ")?;
            Some(text[start_index..start_index + end + 2].to_owned())
        })
    }

    /// Types a line and answers its questions. Returns the visible output up to the next prompt or the end of
    /// the program.
    #[track_caller]
    pub fn run(&mut self, line: &str, answer: impl FnMut() -> String) -> String {
        self.line(line).expect(EDITOR_HAS_A_LINE);
        self.read_until_prompt(answer)
    }

    /// Returns the visible output up to the next prompt or the end of the program.
    #[track_caller]
    pub fn read_until_prompt(&mut self, mut answer: impl FnMut() -> String) -> String {
        let start_index = self.seen;
        let mut answered = start_index;
        wait_for("the line editor, or the end", TIMEOUT, || {
            let has_ended = self.reader.is_finished();
            let written = self.screen.lock().clone();
            if let Some(at) = find(&written[start_index..], EDITOR_READY.as_bytes()) {
                self.seen = start_index + at + EDITOR_READY.len();
                return Some(self.drawn(ALL_ROWS, &written[start_index..start_index + at]));
            }
            if has_ended {
                return Some(self.drawn(ALL_ROWS, &written[start_index..]));
            }
            let is_question =
                |text: &str| QUESTIONS.iter().any(|question| text.trim_end().ends_with(question));
            if is_question(&String::from_utf8_lossy(&written[answered..])) {
                answered = written.len();
                let reply = answer();
                self.line(&reply);
            }
            None
        })
    }

    /// Waits until `want` appears after everything that was expected before.
    #[track_caller]
    pub fn expect(&mut self, want: &str) -> &mut Terminal {
        let deadline = std::time::Instant::now() + TIMEOUT;
        loop {
            let found = {
                let screen = self.screen.lock();
                find(&screen[self.seen..], want.as_bytes()).map(|at| self.seen + at + want.len())
            };
            if let Some(end) = found {
                self.seen = end;
                return self;
            }
            assert!(
                std::time::Instant::now() < deadline,
                "'{want}' did not appear; the terminal shows:\n{}",
                self.text()
            );
            std::thread::sleep(Duration::from_millis(30));
        }
    }

    /// Waits until `want` is on the screen. Use it for a program that redraws only what has changed.
    #[track_caller]
    pub fn expect_screen(&mut self, want: &str) -> &mut Terminal {
        let deadline = std::time::Instant::now() + TIMEOUT;
        while !self.screen().contains(want) {
            let is_over = std::time::Instant::now() >= deadline;
            assert!(!is_over, "'{want}' is not on the screen:\n{}", self.screen());
            std::thread::sleep(Duration::from_millis(30));
        }
        self
    }

    /// Waits until the line editor asks for a line.
    #[track_caller]
    pub fn prompt(&mut self) -> &mut Terminal {
        self.expect(EDITOR_READY)
    }

    pub fn type_text(&mut self, text: &str) -> &mut Terminal {
        self.master.write_all(text.as_bytes()).expect("typing");
        self
    }

    pub fn line(&mut self, text: &str) -> &mut Terminal {
        self.type_text(text).type_text("\r")
    }

    /// Asks the program to exit, as a service manager or a system shutdown does.
    pub fn terminate(&mut self) {
        // setsid has replaced itself with the program, because it forks only if it leads a process group.
        let pid = nix::unistd::Pid::from_raw(self.child.id() as i32);
        nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM).expect("the program runs");
    }

    /// Waits for the program to exit, and returns its exit status.
    #[track_caller]
    pub fn ends(&mut self) -> i32 {
        let child = &mut self.child;
        let status =
            wait_for("the program at the terminal to end", TIMEOUT, || child.try_wait().expect("waiting"));
        // The program's last output may not be on the screen yet. A process that it left behind may keep the
        // terminal open.
        let ended = std::time::Instant::now();
        while !self.reader.is_finished() && ended.elapsed() < Duration::from_secs(3) {
            std::thread::sleep(Duration::from_millis(5));
        }
        status.code().unwrap_or(-1)
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn find(hay: &[u8], needle: &[u8]) -> Option<usize> {
    memchr::memmem::find(hay, needle)
}

/// Returns an emulated terminal without scrollback.
pub fn empty_screen(rows: u16, columns: u16) -> vt100::Parser {
    let [rows, columns] = [rows, columns].map(|size| size.try_into().expect("a screen is not empty"));
    vt100::Parser::new(rows, columns, 0)
}
