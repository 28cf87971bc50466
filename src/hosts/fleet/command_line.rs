//! Builds the command line for a step on a host, with its time limit and its environment.

use std::time::Duration;

pub(crate) use dkc_archive::login_shell::OUTPUT_MARKER;
use dkc_archive::login_shell::{encode, line_for, quote};

/// Maximum length of a command line. Dropbear closes the connection if a command has more than 9,000 bytes.
const LINE_MAX_BYTES: usize = 8000;

const ENVIRONMENT_SCRIPT: &str = include_str!("scripts/environment.sh");
const TIMEOUT_SCRIPT: &str = include_str!("scripts/under_limit.sh");
/// `read` leaves the further input to the script, and fails if the line is incomplete.
const RUN_FIRST_LINE: &str = r#"exec /bin/sh -c 'IFS= read -r code && eval "$(printf %b "${code#?}")"' dkc"#;

/// An encoded script.
pub(crate) struct RemoteCommand {
    pub line: String,
    /// The text to send before the script's own input. It holds a script that is too long for the line.
    pub preamble: String,
}

pub(crate) fn command_line(text: &str, arguments: &[&str], limit: Duration) -> RemoteCommand {
    let args: Vec<String> = [text].iter().chain(arguments).map(|word| quote(word)).collect();
    let (limit_s, args) = (limit.as_secs().max(1), args.join(" "));
    let words = encode(&format!(
        "echo {OUTPUT_MARKER}; echo {OUTPUT_MARKER} >&2; set -- {limit_s} {args}\n\
         {ENVIRONMENT_SCRIPT}{TIMEOUT_SCRIPT}"
    ));
    let line = line_for(&words);
    if line.len() <= LINE_MAX_BYTES {
        return RemoteCommand { line, preamble: String::new() };
    }
    // A profile may start another shell, which then reads the input. That shell sees only a comment.
    RemoteCommand { line: RUN_FIRST_LINE.into(), preamble: format!("#{}\n", words.concat()) }
}

/// Removes the login shell's output, up to and including the marker. Returns false if the marker is missing,
/// which means that the script never started.
pub(crate) fn drop_greeting(output: &mut Vec<u8>) -> bool {
    let mark = format!("{OUTPUT_MARKER}\n");
    let at = output.windows(mark.len()).position(|part| part == mark.as_bytes());
    at.map(|at| output.drain(..at + mark.len())).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    fn run(shell: &str, line: &str, input: &str) -> std::process::Output {
        let piped = ["-c", r#"printf %s "$2" | $0 -c "$1""#, shell, line, input];
        std::process::Command::new("sh").args(piped).output().unwrap()
    }

    #[test]
    #[ignore = "needs csh, fish and other shells"]
    fn values_reach_the_script_as_single_words_through_every_login_shell() {
        let every: String = ('\u{1}'..='\u{17f}').collect();
        for (repeats, fits) in [(50, true), (900, false)] {
            let long = "it's\\\n1".repeat(repeats);
            let values =
                ["", "two words", "$(echo no)", "!!", r"\c\\", "end\n", OUTPUT_MARKER, &every, &long];
            let RemoteCommand { line, preamble } =
                command_line("printf '%s\\0' \"$@\"\ncat\nexit 3", &values, LIMIT);
            assert!(line.len() <= LINE_MAX_BYTES);
            assert_eq!(preamble.is_empty(), fits);
            let logins = ["dash", "bash", "zsh", "tcsh", "bsd-csh", "fish"].map(|shell| (shell, "/bin/sh"));
            for (shell, sh) in logins.into_iter().chain([("sh", "bash"), ("sh", "busybox sh")]) {
                let greeted = format!("printf Welcome; {}", line.replacen("/bin/sh", sh, 1));
                let mut ran = run(shell, &greeted, &format!("{preamble}input"));
                assert!(drop_greeting(&mut ran.stdout), "{shell}, {sh}: {ran:?}");
                assert!(ran.stdout == (values.join("\0") + "\0input").as_bytes(), "{shell}, {sh}");
                assert_eq!(ran.status.code(), Some(3), "{shell}, {sh}");
            }
        }
    }

    #[test]
    fn a_long_script_does_not_run_if_it_is_truncated_or_read_by_another_shell() {
        let command = command_line(&"echo ran; ".repeat(LINE_MAX_BYTES / 8), &[], LIMIT);
        assert_eq!(run("sh", &command.line, command.preamble.trim_end()).stdout, b"");
        assert_eq!(run("sh", "exec bash", &command.preamble).stdout, b"");
    }

    #[test]
    fn a_script_finds_the_standard_tools_whatever_the_login_has_exported() {
        let line = command_line("ls -d /", &[], LIMIT).line;
        let ran = run("sh", &format!("export PATH=/nowhere QUOTING_STYLE=c; {line}"), "");
        assert_eq!(ran.stdout, format!("{OUTPUT_MARKER}\n/\n").as_bytes());
    }
}
