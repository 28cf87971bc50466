//! Redacts a command line for the audit log, journals, the lock file and the history file. It removes the
//! arguments that are marked as [`Secret`], tokens and private keys.
//!
//! *Invariant:* the parser decides which word holds a value. A word is redacted if replacing it changes the
//! parsed value, so this module never has to guess at the syntax.

use std::collections::HashSet;
use std::path::Path;

use dkc_platform::secrets;

use crate::arguments::Secret;
use crate::grammar::join_words;

/// The endings of the options that name the file of a secret that has no recognisable form.
const SECRET_FILE_OPTIONS: [&str; 2] = ["password-file", "passphrase-file"];
/// Replaces a redacted word.
const REDACTED: &str = "…";

/// Joins the words of a line, redacting secrets and quoting where necessary. The words do not include the
/// program's name.
pub fn redact_words(mut words: Vec<String>, parser: &mut clap::Command) -> String {
    for place in secret_indexes(&words, parser) {
        words[place] = REDACTED.into();
    }
    for place in misplaced_secrets(&words) {
        words[place] = REDACTED.into();
    }
    // Also redact any token or private key that was typed as an argument.
    let is_secret = |word: &&mut String| secrets::PREFIXES.iter().any(|secret| word.contains(secret));
    words.iter_mut().filter(is_secret).for_each(|word| *word = REDACTED.into());
    join_words(&words)
}

/// Redacts one line of the prompt or of a batch. A line that does not parse is neither run nor stored, so it
/// is shown as typed.
pub fn line(words: &[String]) -> String {
    crate::cli::with_line_parser(|parser| redact_words(words.to_vec(), parser))
}

/// Returns whether a line of the prompt contains words to redact, or `None` if it does not parse.
pub fn needs_redaction(words: &[String]) -> Option<bool> {
    crate::cli::parse_line(words).ok()?;
    Some(line(words) != join_words(words))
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

/// An argument of a parsed line that is marked as [`Secret`].
struct MarkedArgument {
    secret: Secret,
    /// The name of the command or subcommand that has the argument.
    command: String,
    values: Vec<String>,
}

/// Parses a line and returns its marked arguments. A line that does not parse has none.
fn marked_arguments(words: &[String], parser: &mut clap::Command) -> Vec<MarkedArgument> {
    let program = (!parser.is_no_binary_name_set()).then_some("dkc");
    let line = program.into_iter().chain(words.iter().map(String::as_str));
    let Ok(matches) = parser.try_get_matches_from_mut(line) else { return Vec::new() };
    let mut marked = Vec::new();
    let mut level = Some((&*parser, &matches));
    while let Some((command, matches)) = level {
        marked.extend(command.get_arguments().filter_map(|argument| {
            let secret = Secret::of(argument)?;
            let values = matches.get_raw(argument.get_id().as_str())?;
            let values = values.map(|value| value.to_string_lossy().into_owned()).collect();
            Some(MarkedArgument { secret, command: command.get_name().to_owned(), values })
        }));
        level = matches.subcommand().and_then(|(name, below)| Some((command.find_subcommand(name)?, below)));
    }
    marked
}

/// Returns the indexes of the words that hold the secrets of marked arguments.
fn secret_indexes(words: &[String], parser: &mut clap::Command) -> Vec<usize> {
    let mut places = Vec::new();
    for (index, argument) in marked_arguments(words, parser).iter().enumerate() {
        let values = &argument.values;
        let values_in =
            |changed: &[String]| Some(marked_arguments(changed, parser).into_iter().nth(index)?.values);
        match argument.secret {
            Secret::Always => places.extend(indexes_of_values(words, values, |_| true, values_in)),
            Secret::If(is_secret) => places.extend(indexes_of_values(words, values, is_secret, values_in)),
            Secret::ProgramArguments => places.extend(words.len() + 1 - values.len()..words.len()),
            Secret::Among(select) => {
                let secrets: HashSet<&str> = select(values).into_iter().collect();
                let name = words.iter().position(|word| *word == argument.command).unwrap_or(0);
                places.extend((name + 1..words.len()).filter(|at| secrets.contains(words[*at].as_str())));
            }
        }
    }
    places
}

/// Returns the indexes of the words that hold the secret `values` of one argument. A word qualifies if it
/// equals such a value or has the form `--option=value`, and if replacing the value changes exactly that
/// parsed value. `values_in` returns the argument's values in a changed line.
fn indexes_of_values(
    words: &[String],
    values: &[String],
    is_secret: fn(&str) -> bool,
    mut values_in: impl FnMut(&[String]) -> Option<Vec<String>>,
) -> Vec<usize> {
    let is_secret_value = |text: &&str| values.iter().any(|value| value == text) && is_secret(text);
    let is_value = |place: &usize| {
        let word = words[*place].as_str();
        let joined =
            word.split_once('=').filter(|(option, _)| option.starts_with("--")).map(|(_, value)| value);
        let Some(value) = [Some(word), joined].into_iter().flatten().find(is_secret_value) else {
            return false;
        };
        let other = if value == "x" { "y" } else { "x" };
        let mut changed = words.to_vec();
        changed[*place] = format!("{}{other}", &word[..word.len() - value.len()]);
        let Some(found) = values_in(&changed) else { return false };
        let differing: Vec<_> = found.iter().zip(values).filter(|(found, value)| found != value).collect();
        found.len() == values.len() && matches!(differing[..], [(found, _)] if found == other)
    };
    (0..words.len()).filter(is_value).collect()
}

#[cfg(test)]
mod tests {
    use std::any::TypeId;

    use proptest::prelude::*;

    use super::*;
    use crate::cli::Command;

    fn check(typed: &str, want: &str) {
        assert_eq!(line(&shlex::split(typed).unwrap()), want, "{typed}");
    }

    #[test]
    fn a_value_is_redacted_in_every_spelling() {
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
    fn user_rules_with_a_password_are_redacted() {
        check("data user set ann on '>S3CRET' -n c0", "data user set ann on … -n c0");
        check("data user set ann 'on >S3CRET ~shop:*'", "data user set ann …");
        check("data user set ann on", "data user set ann on");
    }

    #[test]
    fn an_argument_is_redacted_because_of_its_type_or_its_mark() {
        let option = |name: &'static str| clap::Arg::new(name).long(name);
        let typed = option("code").value_parser(clap::value_parser!(crate::arguments::SecretText));
        let login =
            clap::Command::new("login").args([option("user"), option("pin").add(Secret::Always), typed]);
        let words = ["login", "--user", "1", "--pin", "1", "--code", "1"].map(str::to_owned).to_vec();
        assert_eq!(
            redact_words(words, &mut clap::Command::new("dkc").subcommand(login)),
            "login --user 1 --pin … --code …"
        );
    }

    /// The ids of the free-text arguments that may appear in the audit log. Write `VERB:ID` if the same id
    /// could name a secret in another verb. The help of `maintenance run` says that its program is logged.
    const PUBLIC_TEXT: &str = "\
        address architecture backup cluster_id commands config confirm data_dir description dir every \
        group host host_key hosts label listen new_listen operation parameter parameters parent prefix \
        queue reset selectors sentinel slaves spares topic upstream_ca_file upstream_password_file \
        upstream_sentinel upstream_sentinel_password_file upstream_sentinel_user upstream_user user zone \
        data:element data:key data:keys data:new data:old explain:code launch:from launch:redis \
        maintenance:program pull:words push:words restore:keys set:value upgrade:to";

    #[test]
    fn every_free_text_argument_is_marked_as_secret_or_listed_as_public() {
        let is_public = |name: &str| PUBLIC_TEXT.split(' ').any(|listed| listed == name);
        let text_types = [TypeId::of::<String>(), TypeId::of::<std::ffi::OsString>()];
        let root = crate::cli::program();
        let (mut pending, mut missing) = (vec![("dkc".to_owned(), &root)], Vec::new());
        while let Some((path, command)) = pending.pop() {
            let verb = path.split(' ').nth(1).unwrap_or_default();
            for argument in command.get_arguments().filter(|argument| Secret::of(argument).is_none()) {
                let id = argument.get_id().as_str();
                let is_text = text_types.iter().any(|text| argument.get_value_parser().type_id() == *text);
                if is_text && !is_public(id) && !is_public(&format!("{verb}:{id}")) {
                    missing.push(format!("{path}: {id}"));
                }
            }
            pending.extend(
                command.get_subcommands().map(|below| (format!("{path} {}", below.get_name()), below)),
            );
        }
        assert!(missing.is_empty(), "use the type SecretText, or add the id to PUBLIC_TEXT: {missing:#?}");
    }

    /// A new argument with such a name fails this test until it is marked, or listed here as public.
    #[test]
    fn arguments_that_are_named_like_secrets_are_marked() {
        const NAMES: [&str; 6] = ["VALUE", "VALUES", "PASSWORD", "PASSPHRASE", "SECRET", "URL"];
        const ID_ENDINGS: [&str; 5] = ["password", "passphrase", "secret", "token", "credentials"];
        fn unmarked(command: &clap::Command, path: &str) -> Vec<String> {
            let is_suspect = |argument: &&clap::Arg| {
                let names = argument.get_value_names().unwrap_or_default();
                let is_text = argument.get_value_parser().type_id() == TypeId::of::<String>();
                let has_secret_id = ID_ENDINGS.iter().any(|end| argument.get_id().as_str().ends_with(end));
                argument.get_action().takes_values()
                    && (names.iter().any(|name| NAMES.contains(&name.as_str())) || (is_text && has_secret_id))
                    && Secret::of(argument).is_none()
            };
            let own =
                command.get_arguments().filter(is_suspect).map(|item| format!("{path} {}", item.get_id()));
            let below = command
                .get_subcommands()
                .flat_map(|item| unmarked(item, &format!("{path} {}", item.get_name())));
            own.chain(below).collect()
        }
        assert_eq!(unmarked(&crate::cli::line(), "dkc"), ["dkc set value"]);
    }

    #[test]
    fn the_arguments_of_exec_are_redacted_and_its_program_is_not() {
        check("exec '@a b' -- ls", "exec '@a b' -- ls");
        check("exec h1 h2 -- mysql -pS3CRET -- x", "exec h1 h2 -- mysql … … …");
        check("exec h1 --timeout 5s -- sh -c 'echo S3CRET'", "exec h1 --timeout 5s -- sh … …");
    }

    #[test]
    fn the_redis_options_of_serve_are_redacted() {
        check("serve --dir d --requirepass S3CRET", "serve --dir d … …");
        check("serve --requirepass=S3CRET", "serve …");
        check("serve redis.conf '--requirepass S3CRET'", "serve … …");
    }

    #[test]
    fn a_typed_token_is_redacted_in_any_position() {
        check("join --token dkc-token-1.AAAA --yes", "join --token … --yes");
        check("userdata -n c0 --token=dkc-token-1.AAAA", "userdata -n c0 …");
        check("token issue --label dkc-token-1.AAAA", "token issue --label …");
        check(
            "restore -n c1 --backup b --identity AGE-SECRET-KEY-1AAAA",
            "restore -n c1 --backup b --identity …",
        );
    }

    #[test]
    fn a_password_in_place_of_its_file_is_redacted() {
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
    fn a_line_of_the_os_shell_is_redacted_too() {
        let words: Vec<String> =
            ["--inventory", "S", "data", "set", "k", "S", "-nS"].map(str::to_owned).to_vec();
        assert_eq!(redact_words(words, &mut crate::cli::program()), "--inventory S data set k … -nS");
    }

    /// Generates options in all spellings, each with a flag that says whether it may precede the noun `set`.
    fn options() -> impl Strategy<Value = Vec<(bool, Vec<String>)>> {
        let redact_line = |is_early: bool, words: &str| {
            Just((is_early, words.split(' ').map(str::to_owned).collect::<Vec<_>>()))
        };
        let option = prop_oneof![
            redact_line(true, "-n c0"),
            redact_line(true, "-nc0"),
            redact_line(true, "--name=c0"),
            redact_line(true, "--cluster c0"),
            redact_line(true, "--namespace other"),
            redact_line(true, "--yes"),
            redact_line(true, "-o json"),
            redact_line(true, "--timeout=5s"),
            redact_line(false, "--expires 60s"),
            redact_line(false, "--expires=60s"),
            redact_line(false, "--flags 7"),
            redact_line(false, "--add"),
            redact_line(false, "--cas 9"),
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
        fn the_value_of_data_set_is_redacted_wherever_the_options_are(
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
            want[place] = REDACTED.into();
            prop_assert_eq!(shlex::split(&kept), Some(want));
        }
    }
}
