//! Tests that `status --watch` prints lines for a pipe if it has no terminal. On a terminal it shows the full
//! screen of `top`, which `prompt` tests.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::Stdio;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::loopback::Loopback;

#[test]
fn without_a_terminal_the_state_is_printed_each_time_as_plain_lines() {
    let loopback = Loopback::registered(1);
    for (form, want) in [("", "name: c0"), ("--short", "c0: stopped")] {
        let line = format!("status cluster -n c0 --watch=50ms {form}");
        let mut program = loopback.stage.program();
        let args = shlex::split(&line).expect("words");
        let mut watching = program.args(args).stdout(Stdio::piped()).spawn().expect("it starts");
        let mut lines = BufReader::new(watching.stdout.take().expect("a pipe"));
        let (mut seen, mut text) = (0, String::new());
        while seen < 3 {
            let begins = text.len();
            assert!(lines.read_line(&mut text).expect("text") > 0, "it ended: {text}");
            seen += usize::from(text[begins..].contains(want));
        }
        kill(Pid::from_raw(watching.id() as i32), Signal::SIGINT).expect("it runs");
        lines.read_to_string(&mut text).expect("text");
        assert_eq!(watching.wait().expect("it ends").code(), Some(130), "{text}");
        assert!(!text.contains('\x1b'), "{text:?}");
    }
}
