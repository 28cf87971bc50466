//! Encodes a script as the command line that sshd passes to the login shell. The login shell may be any
//! shell, and may print its own output first.
//!
//! *Invariant:* the line uses only syntax that sh, csh and fish read alike. The script is encoded as short
//! single-quoted words, which contain no quote, exclamation mark, newline or double backslash. `sh` decodes
//! and runs it.

/// A marker line that is printed to standard output and standard error before the script runs. Earlier output
/// comes from the login shell.
pub const OUTPUT_MARKER: &str = "dkc-output-begins";
/// Length at which a new word begins. The original csh accepts at most 1,024 bytes per word.
const WORD_BYTES: usize = 900;
const RUN_ARGUMENTS: &str = r#"exec /bin/sh -c 'eval "$(printf %b "$@")"' dkc"#;

/// Returns the line that runs an encoded program.
pub fn line_for(words: &[String]) -> String {
    format!("{RUN_ARGUMENTS} '{}'", words.join("' '"))
}

/// Splits a program into arguments for `printf %b`.
pub fn encode(program: &str) -> Vec<String> {
    let (mut words, mut word) = (Vec::new(), String::new());
    for byte in program.bytes() {
        if word.len() > WORD_BYTES {
            words.push(std::mem::take(&mut word));
        }
        match byte {
            b' '..=b'~' if !br"'!\".contains(&byte) => word.push(byte.into()),
            _ => word += &format!(r"\0{byte:03o}"),
        }
    }
    words.push(word);
    words
}

/// Quotes a word for a POSIX shell. Inside single quotes, only the quote itself is special.
pub fn quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}
