//! Redacts a command line for the audit log, journals, the lock file and the history file. It removes stored
//! values, the arguments of programs that `exec` runs, tokens and private keys.
//!
//! *Invariant:* the parser decides which word holds a value. A word is redacted if replacing it changes the
//! parsed value, so this module never has to guess at the syntax.

use std::collections::HashSet;
use std::path::Path;

use dkc_platform::secrets;

use crate::cli::Command;
use crate::commands::data::DataCommand;
use crate::grammar::joined;

/// The endings of the options that name the file of a secret that has no recognisable form.
const SECRET_FILE_OPTIONS: [&str; 2] = ["password-file", "passphrase-file"];
/// Replaces a redacted word.
const LEFT_OUT: &str = "…";

/// Joins the words of a line, redacting secrets and quoting where necessary. `command` is the parsed line,
/// and `parse` must be the parser that produced it.
pub fn redacted(
    mut words: Vec<String>,
    command: Option<&Command>,
    parse: impl Fn(&[String]) -> Option<Command>,
) -> String {
    for place in secret_places(&words, command, parse) {
        words[place] = LEFT_OUT.into();
    }
    for place in misplaced_secrets(&words) {
        words[place] = LEFT_OUT.into();
    }
    // Also redact any token or private key that was typed as an argument.
    let is_secret = |word: &&mut String| secrets::PREFIXES.iter().any(|secret| word.contains(secret));
    words.iter_mut().filter(is_secret).for_each(|word| *word = LEFT_OUT.into());
    joined(&words)
}

/// Redacts one line of the prompt or of a batch. A line that does not parse is neither run nor stored, so it
/// is shown as typed.
pub fn line(words: &[String]) -> String {
    let parse = |words: &[String]| crate::cli::parse_line(words).ok().map(|line| line.command);
    redacted(words.to_vec(), parse(words).as_ref(), parse)
}

/// Returns whether a line of the prompt contains words to redact, or `None` if it does not parse.
pub fn leaves_out(words: &[String]) -> Option<bool> {
    crate::cli::parse_line(words).ok()?;
    Some(line(words) != joined(words))
}

/// Returns the indexes of the words that should name the file of a password or passphrase, but may be that
/// secret itself.
fn misplaced_secrets(words: &[String]) -> Vec<usize> {
    let misplaced = |(index, word): (usize, &String)| {
        let (option, place, value) = match word.strip_prefix("--")?.split_once('=') {
            Some((option, value)) => (option, index, value),
            None => (&word[2..], index + 1, words.get(index + 1)?.as_str()),
        };
        // The files of an upstream are on the slave's host.
        let is_remote_path = option.starts_with("upstream-") && value.starts_with('/');
        let is_of_secret = SECRET_FILE_OPTIONS.iter().any(|ending| option.ends_with(ending));
        (is_of_secret && !is_remote_path && !secrets::is_path(Path::new(value))).then_some(place)
    };
    words.iter().enumerate().filter_map(misplaced).collect()
}

fn secret_places(
    words: &[String],
    command: Option<&Command>,
    parse: impl Fn(&[String]) -> Option<Command>,
) -> Vec<usize> {
    match command {
        // Redact the program's arguments, which are the last words, but not its name.
        Some(Command::Exec(args)) => (words.len() + 1 - args.program.len()..words.len()).collect(),
        // A Redis command may have thousands of arguments, so its words are not tried one by one.
        Some(Command::Data(args)) if matches!(args.command, Some(DataCommand::Run(_))) => {
            let values: HashSet<&str> = args.values().into_iter().collect();
            let name = words.iter().position(|word| word == "run").unwrap_or(0);
            (name + 1..words.len()).filter(|at| values.contains(words[*at].as_str())).collect()
        }
        Some(Command::Data(args)) => places_of_values(words, &args.values(), parse),
        _ => Vec::new(),
    }
}

/// Returns the indexes of the words that hold `values`. A word qualifies if it equals a value or has the form
/// `--option=value`, and if replacing the value changes exactly that parsed value.
fn places_of_values(
    words: &[String],
    values: &[&str],
    parse: impl Fn(&[String]) -> Option<Command>,
) -> Vec<usize> {
    let is_value = |place: &usize| {
        let word = words[*place].as_str();
        let joined =
            word.split_once('=').filter(|(option, _)| option.starts_with("--")).map(|(_, value)| value);
        let Some(value) = [Some(word), joined].into_iter().flatten().find(|it| values.contains(it)) else {
            return false;
        };
        let other = if value == "x" { "y" } else { "x" };
        let mut changed = words.to_vec();
        changed[*place] = format!("{}{other}", &word[..word.len() - value.len()]);
        let Some(Command::Data(args)) = parse(&changed) else { return false };
        let found = args.values();
        let differing: Vec<_> = found.iter().zip(values).filter(|(found, value)| found != value).collect();
        found.len() == values.len() && matches!(differing[..], [(found, _)] if *found == other)
    };
    (0..words.len()).filter(is_value).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn check(typed: &str, want: &str) {
        assert_eq!(line(&shlex::split(typed).unwrap()), want, "{typed}");
    }

    #[test]
    fn a_value_is_left_out_in_every_spelling() {
        check("data set -n c0 key secret", "data set -n c0 key …");
        check("data set k S -n c0", "data set k … -n c0");
        check("data -n c0 set k S", "data -n c0 set k …");
        check("data set -n c0 k -S", "data set -n c0 k …");
        check("data set -n c0 k -- -S", "data set -n c0 k -- …");
        check("data set -n c0 -- k -S", "data set -n c0 -- k …");
        check("data set -n c0 k S --expires 60s", "data set -n c0 k … --expires 60s");
        check("data set -n c0 set set", "data set -n c0 set …");
        check("data set -n c0 data c0 --yes", "data set -n c0 data … --yes");
        check("--yes data set -n x x x", "--yes data set -n x x …");
        check("data set k -nc0 -nc1", "data set k … -nc1");
        check("data print -n c0 key", "data print -n c0 key");
        check("data set -n c0 key --file f", "data set -n c0 key --file f");
        check("data queue push -n c0 q a q -- -n", "data queue push -n c0 q … … -- …");
        check("data queue push q a a --encrypt", "data queue push q … … --encrypt");
        check("data keyqueue push kq k S", "data keyqueue push kq k …");
        check("data sub set p k S -n c0", "data sub set p k … -n c0");
        check("data sub add p k S -n c0", "data sub add p k S -n c0");
        check("data migrate --from redis://:S@h", "data migrate --from …");
        check("data migrate --from=redis://u:S@h -n c0", "data migrate … -n c0");
        check("data run hset user:1 name S --yes", "data run hset user:1 … … --yes");
        check("data run -n c0 -- auth ann S", "data run -n c0 -- auth … …");
        check("data run acl setuser ann '>S'", "data run acl setuser … …");
        check("data run hget user:1 name", "data run hget user:1 name");
        check("data migrate --from=redis://h", "data migrate --from=redis://h");
    }

    #[test]
    fn the_arguments_of_exec_are_left_out_and_its_program_is_not() {
        check("exec '@a b' -- ls", "exec '@a b' -- ls");
        check("exec h1 h2 -- mysql -pS3CRET -- x", "exec h1 h2 -- mysql … … …");
        check("exec h1 --timeout 5s -- sh -c 'echo S3CRET'", "exec h1 --timeout 5s -- sh … …");
    }

    #[test]
    fn a_token_that_somebody_typed_is_left_out_wherever_it_stands() {
        check("join --token dkc-token-1.AAAA --yes", "join --token … --yes");
        check("userdata -n c0 --token=dkc-token-1.AAAA", "userdata -n c0 …");
        check("token issue --label dkc-token-1.AAAA", "token issue --label …");
        check(
            "restore -n c1 --backup b --identity AGE-SECRET-KEY-1AAAA",
            "restore -n c1 --backup b --identity …",
        );
    }

    #[test]
    fn a_password_in_place_of_its_file_is_left_out() {
        check("data print k --passphrase-file 'correct horse'", "data print k --passphrase-file …");
        check("data migrate --from redis://h --password-file=/S3CRET", "data migrate --from redis://h …");
        check(
            "modify pair --id 0 --upstream-password-file S3CRET",
            "modify pair --id 0 --upstream-password-file …",
        );
        for line in
            ["data print k --passphrase-file ./word", "modify pair --id 0 --upstream-password-file /p"]
        {
            check(line, line);
        }
    }

    #[test]
    fn a_line_of_the_os_shell_is_treated_alike() {
        let words: Vec<String> =
            ["--inventory", "S", "data", "set", "k", "S", "-nS"].map(str::to_owned).to_vec();
        let parse = crate::cli::parse_command;
        let command = parse(&words);
        assert_eq!(redacted(words, command.as_ref(), parse), "--inventory S data set k … -nS");
    }

    /// Generates options in all spellings, each with a flag that says whether it may precede the noun `set`.
    fn options() -> impl Strategy<Value = Vec<(bool, Vec<String>)>> {
        let of = |is_early: bool, words: &str| {
            Just((is_early, words.split(' ').map(str::to_owned).collect::<Vec<_>>()))
        };
        let option = prop_oneof![
            of(true, "-n c0"),
            of(true, "-nc0"),
            of(true, "--name=c0"),
            of(true, "--cluster c0"),
            of(true, "--namespace other"),
            of(true, "--yes"),
            of(true, "-o json"),
            of(true, "--timeout=5s"),
            of(false, "--expires 60s"),
            of(false, "--expires=60s"),
            of(false, "--flags 7"),
            of(false, "--add"),
            of(false, "--cas 9"),
        ];
        prop::collection::vec(option, 0..4)
    }

    /// Many generated lines do not parse, so the limit on rejected cases grows with the number of cases.
    fn config() -> ProptestConfig {
        let default = ProptestConfig::default();
        ProptestConfig { max_global_rejects: default.cases.saturating_mul(20), ..default }
    }

    proptest! {
        #![proptest_config(config())]

        #[test]
        fn no_spelling_keeps_the_value(
            options in options(),
            places in prop::collection::vec(0..4_usize, 4),
            key in "[a-z]{1,4}|set|data|c0",
            value in "(|-|--|set|data|c0|[a-z]|-n|60s)S3CRET( |'|=)?",
            dashes in 0..4_usize,
        ) {
            // Options can go after `data`, after `set`, after the key and after the value.
            let mut gaps: Vec<Vec<String>> = vec![Vec::new(); 4];
            for ((is_early, option), place) in options.into_iter().zip(&places) {
                gaps[if is_early { *place } else { (*place).max(1) }].extend(option);
            }
            // If an earlier word is taken as the value, `-nS3CRET` is parsed as a cluster name.
            prop_assume!(!value.starts_with("-n") || gaps[2].is_empty());
            let mut words = vec!["data".to_owned()];
            for (at, word) in ["set", &key, &value].into_iter().enumerate() {
                words.append(&mut gaps[at]);
                if at > 0 && at == dashes && gaps[at + 1..].iter().all(Vec::is_empty) {
                    words.push("--".into());
                }
                words.push(word.to_owned());
            }
            words.append(&mut gaps[3]);
            let Ok(parsed) = crate::cli::parse_line(&words) else {
                return Err(TestCaseError::reject("the line does not parse"));
            };
            let Command::Data(args) = &parsed.command else { panic!("{words:?}") };
            prop_assert_eq!(args.values(), [value.as_str()]);
            let kept = line(&words);
            prop_assert!(!kept.contains("S3CRET"), "{:?} is kept as {}", words, kept);
            // All other words stay unchanged.
            let mut want = words.clone();
            let place = words.iter().rposition(|word| *word == value).unwrap();
            want[place] = LEFT_OUT.into();
            prop_assert_eq!(shlex::split(&kept), Some(want));
        }
    }
}
