//! Encodes a script as the command line that sshd passes to the login shell. The login shell may be any
//! shell, and may print its own output first.
//!
//! *Invariant:* the line uses only syntax that sh, csh and fish read alike. The script is encoded as short
//! single-quoted words, which contain no quote, exclamation mark, newline or double backslash. `sh` decodes
//! and runs it.

use std::time::Duration;

/// A marker line that is printed to standard output and standard error before the script runs. Earlier output
/// comes from the login shell.
pub const OUTPUT_MARKER: &str = "dkc-output-begins";
/// Length at which a new word begins. The original csh accepts at most 1,024 bytes per word.
const WORD_BYTES: usize = 900;

const TIMEOUT_SCRIPT: &str = include_str!("scripts/under_limit.sh");

pub fn command_line(text: &str, arguments: &[&str], limit: Duration) -> String {
    let args: Vec<String> = [text].iter().chain(arguments).map(|word| quote(word)).collect();
    let (limit_s, args) = (limit.as_secs().max(1), args.join(" "));
    let program =
        format!("echo {OUTPUT_MARKER}; echo {OUTPUT_MARKER} >&2; set -- {limit_s} {args}\n{TIMEOUT_SCRIPT}");
    let mut line = r#"exec sh -c 'eval "$(printf %b "$@")"' dkc '"#.to_owned();
    let mut word_begins = line.len();
    for byte in program.bytes() {
        if line.len() - word_begins > WORD_BYTES {
            line += "' '";
            word_begins = line.len();
        }
        match byte {
            b' '..=b'~' if !br"'!\".contains(&byte) => line.push(byte.into()),
            _ => line += &format!(r"\0{byte:03o}"),
        }
    }
    line + "'"
}

/// Quotes a word for a POSIX shell. Inside single quotes, only the quote itself is special.
fn quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Removes the login shell's output, up to and including the marker. Returns false if the marker is missing,
/// which means that the script never started.
pub fn drop_greeting(output: &mut Vec<u8>) -> bool {
    let mark = format!("{OUTPUT_MARKER}\n");
    let at = output.windows(mark.len()).position(|part| part == mark.as_bytes());
    at.map(|at| output.drain(..at + mark.len())).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_reach_the_script_as_single_words_through_every_login_shell() {
        let (every, long): (String, _) = (('\u{1}'..='\u{17f}').collect(), "it's\\\n1".repeat(900));
        let values = ["", "two words", "$(echo no)", "!!", r"\c\\", "end\n", OUTPUT_MARKER, &every, &long];
        let line = command_line("printf '%s\\0' \"$@\"\nexit 3", &values, Duration::from_secs(60));
        for shell in ["dash", "bash", "zsh", "tcsh", "bsd-csh", "fish"] {
            let greeted = format!("printf Welcome; {line}");
            let mut ran = std::process::Command::new(shell).args(["-c", &greeted]).output().expect(shell);
            assert!(drop_greeting(&mut ran.stdout), "{shell}: {ran:?}");
            assert!(ran.stdout == (values.join("\0") + "\0").as_bytes(), "{shell}");
            assert_eq!(ran.status.code(), Some(3), "{shell}");
        }
    }
}
