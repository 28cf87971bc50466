//! Redacts a command line for the audit log, journals, the lock file and the history file. It removes the
//! arguments that are marked as [`Secret`], and whatever looks like a secret elsewhere (see `misplaced`).
//!
//! *Invariant:* text that dkc cannot interpret counts as a secret. That covers the arguments of a line that
//! does not parse, unknown settings, invalid rules of a user, and invalid Redis commands.
//!
//! *Invariant:* a word that equals a secret value stays only if the parser shows that it has another role.

mod misplaced;

use std::collections::HashMap;

use dkc_cluster::config::PARAMETERS;
use dkc_cluster::config::Parameter;
use dkc_inventory::names::nearest;

use crate::commands::register::parse_parameters;
use crate::line::grammar::join_words;
use crate::words::arguments::Secret;

/// Replaces a redacted word.
const REDACTED: &str = "…";
/// How often a line is parsed again to find the role of a word. Further words in doubt are redacted.
const PROBES_MAX: usize = 8;

/// Joins the words of a line, redacting secrets and quoting where necessary. The words do not include the
/// program's name.
pub(crate) fn redact_words(mut words: Vec<String>, parser: &mut clap::Command) -> String {
    let places = match parse(&words, parser) {
        Some(Parsed { marked, subject }) => {
            let places = secret_indexes(&words, &marked, parser);
            // In `data user set --password WORD ann`, the invalid rule shows that WORD is not the user.
            let subject = subject.filter(|_| places.is_empty());
            [places, misplaced::indexes(&words, subject.as_deref())].concat()
        }
        None => {
            let path = words
                .iter()
                .scan(&*parser, |command, word| command.find_subcommand(word).map(|below| *command = below));
            (path.count()..words.len()).collect()
        }
    };
    for place in places {
        words[place] = REDACTED.into();
    }
    join_words(&words)
}

/// Redacts the full form of one line of the prompt or of a batch.
pub(crate) fn line(words: &[String]) -> String {
    crate::line::cli::with_line_parser(|parser| redact_words(words.to_vec(), parser))
}

/// Returns whether a line of the prompt contains words to redact, or `None` if it does not parse.
pub(crate) fn needs_redaction(words: &[String]) -> Option<bool> {
    crate::line::cli::parse_line(words).ok()?;
    Some(line(words) != join_words(words))
}

/// Returns the words of a typed text that look like secrets. Its full form `full` has them in another order,
/// and lacks the comment and the program after `|`.
pub(crate) fn suspects(typed: &str, full: &[String]) -> Vec<String> {
    let words: Vec<String> =
        typed.split_whitespace().map(|word| word.trim_matches(['\'', '"', ';']).into()).collect();
    let subject = crate::line::cli::with_line_parser(|parser| parse(full, parser)?.subject);
    misplaced::indexes(&words, subject.as_deref()).into_iter().map(|at| words[at].clone()).collect()
}

#[derive(Default)]
struct Parsed {
    /// The arguments that may be secret, with their values.
    marked: Vec<(Secret, Vec<String>)>,
    /// The first positional value.
    subject: Option<String>,
}

fn parse(words: &[String], parser: &mut clap::Command) -> Option<Parsed> {
    let program = (!parser.is_no_binary_name_set()).then_some("dkc");
    let line = program.into_iter().chain(words.iter().map(String::as_str));
    let matches = parser.try_get_matches_from_mut(line).ok()?;
    let mut parsed = Parsed::default();
    let mut level = Some((&*parser, &matches));
    while let Some((command, matches)) = level {
        let values = |argument: &clap::Arg| {
            let raw = matches.get_raw(argument.get_id().as_str())?;
            Some(raw.map(|value| value.to_string_lossy().into_owned()))
        };
        let arguments = command.get_arguments();
        parsed.marked.extend(arguments.filter_map(|item| Some((secrecy(item)?, values(item)?.collect()))));
        parsed.subject = command.get_positionals().find_map(|argument| values(argument)?.next());
        level = matches.subcommand().and_then(|(name, below)| Some((command.find_subcommand(name)?, below)));
    }
    Some(parsed)
}

/// Returns the argument's mark. Settings and listeners need none: they are secret if they are invalid.
fn secrecy(argument: &clap::Arg) -> Option<Secret> {
    Secret::of(argument).or_else(|| match argument.get_value_names()?.first()?.as_str() {
        "KEY=VALUE" => Some(Secret::Among(unknown_settings)),
        "NAME|KEY=VALUE" => Some(Secret::Among(unknown_groups_and_settings)),
        "ADDRESS:PORT" => Some(Secret::If(|word| !is_listener(word))),
        _ => None,
    })
}

fn is_listener(word: &str) -> bool {
    word.starts_with('/') || word.rsplit(':').next().is_some_and(|port| port.parse::<u16>().is_ok())
}

fn unknown_groups_and_settings(words: &[String]) -> Vec<&str> {
    let (mut settings, groups): (Vec<&str>, Vec<&str>) =
        words.iter().map(String::as_str).partition(|word| word.contains('='));
    settings.retain(|word| !are_settings(&[word.to_string()]));
    // A cluster has only one configuration group.
    if groups.len() > 1 { [settings, groups].concat() } else { settings }
}

fn unknown_settings(words: &[String]) -> Vec<&str> {
    // A unit may be a word of its own.
    if are_settings(words) {
        return Vec::new();
    }
    let is_unknown =
        |word: &&String| Parameter::named(word).is_none() && !are_settings(std::slice::from_ref(word));
    words.iter().filter(is_unknown).map(String::as_str).collect()
}

/// Returns whether the words set parameters of dkc, whose names may have a typing error.
fn are_settings(words: &[String]) -> bool {
    let is_known =
        |name: &String| !nearest(name, PARAMETERS.iter().map(|row| row.name.to_owned())).is_empty();
    parse_parameters(words, &Default::default()).is_ok_and(|settings| settings.keys().all(is_known))
}

/// Returns the indexes of the words that hold the secrets of marked arguments.
fn secret_indexes(
    words: &[String],
    marked: &[(Secret, Vec<String>)],
    parser: &mut clap::Command,
) -> Vec<usize> {
    let mut places = Vec::new();
    for (index, (secret, values)) in marked.iter().enumerate() {
        let all = values.iter().map(String::as_str);
        let secrets = match secret {
            Secret::Always => all.collect(),
            Secret::If(is_secret) => all.filter(|value| is_secret(value)).collect(),
            Secret::Among(select) => select(values),
            Secret::ProgramArguments => {
                places.extend(words.len() + 1 - values.len()..words.len());
                continue;
            }
        };
        let values_in = |changed: &[String]| Some(parse(changed, parser)?.marked.into_iter().nth(index)?.1);
        places.extend(indexes_of_values(words, values, &secrets, values_in));
    }
    places
}

/// Returns the indexes of the words that hold the `secrets` among the `values` of one argument, alone or as
/// `--option=value`. If more words look like a secret than the argument has, a word qualifies only if
/// replacing it changes exactly one value. `values_in` returns the argument's values in a changed line.
fn indexes_of_values(
    words: &[String],
    values: &[String],
    secrets: &[&str],
    mut values_in: impl FnMut(&[String]) -> Option<Vec<String>>,
) -> Vec<usize> {
    let mut surplus: HashMap<&str, isize> = HashMap::new();
    secrets.iter().for_each(|secret| *surplus.entry(secret).or_default() -= 1);
    let mut candidates = Vec::new();
    for (place, word) in words.iter().enumerate() {
        let joined = word.strip_prefix("--").and_then(|option| Some(option.split_once('=')?.1));
        let mut forms = std::iter::once(word.as_str()).chain(joined);
        if let Some(value) = forms.find(|form| surplus.contains_key(form)) {
            *surplus.entry(value).or_default() += 1;
            candidates.push((place, value));
        }
    }
    let mut probes = 0..PROBES_MAX;
    candidates.retain(|&(place, value)| {
        if surplus[value] <= 0 || probes.next().is_none() {
            return true;
        }
        let other = if value == "x" { "y" } else { "x" };
        let mut changed = words.to_vec();
        changed[place].replace_range(words[place].len() - value.len().., other);
        let Some(found) = values_in(&changed) else { return false };
        let differing: Vec<_> = found.iter().zip(values).filter(|(found, value)| found != value).collect();
        found.len() == values.len() && matches!(differing[..], [(found, _)] if found == other)
    });
    candidates.into_iter().map(|(place, _)| place).collect()
}

#[cfg(test)]
mod tests {
    use std::any::TypeId;

    use proptest::prelude::*;

    use super::*;
    use crate::line::cli::Verb;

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
    fn text_that_dkc_cannot_interpret_is_redacted() {
        check("data run 'auth S'", "data run …");
        check("data run acl setusr ann S", "data run acl … … …");
        check("data run get k S", "data run get … …");
        check("modify cluster --config other --config S", "modify cluster --config … --config …");
        check("register pair --id 0 --password --listen S", "register pair --id 0 --password --listen …");
        check("data user sett ann S", "data user … … …");
        check("modify config -c c0 log_level=debug other=S", "modify config -c c0 log_level=debug …");
        check("modify cluster --config prod --config other=S", "modify cluster --config prod --config …");
        check("data user set bob on S", "data user set bob on …");
        check("data user set --password S bob", "data user set --password … …");
        check("register host h1 --sudo-password s", "register host h1 --sudo-password …");
        let public = [
            "modify config -c c0 memory_bytes=2 GiB log_levl=debug",
            "data user set --password shop on +@read",
            "register host --sudo-password h1 h2",
            "data print user:ann@example.com",
        ];
        public.into_iter().for_each(|line| check(line, line));
    }

    #[test]
    fn a_long_line_is_parsed_a_bounded_number_of_times() {
        let words = vec!["q".to_owned(); 1000];
        let mut parses = 0;
        let places = indexes_of_values(&words, &words[1..], &["q"; 999], |changed| {
            parses += 1;
            Some(changed[1..].to_vec())
        });
        assert_eq!((places, parses), ((1..1000).collect(), PROBES_MAX));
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
        let typed = option("code").value_parser(clap::value_parser!(crate::words::arguments::SecretText));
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
        address architecture backup cert_file cluster_id commands config confirm data_dir description dir every \
        group host host_key hosts hosts_group key_file label listen new_listen operation parameter parameters \
        parent prefix \
        queue reset selectors sentinel separators slaves socket_group spares topic upstream_ca_file upstream_password_file \
        upstream_sentinel upstream_sentinel_password_file upstream_sentinel_user upstream_user user without zone \
        backup:node_host \
        data:element data:key data:keys data:new data:old explain:code launch:from launch:redis \
        maintenance:program pull:words push:words restore:keys set:value upgrade:to";

    #[test]
    fn every_free_text_argument_is_marked_as_secret_or_listed_as_public() {
        let is_public = |name: &str| PUBLIC_TEXT.split(' ').any(|listed| listed == name);
        let text_types = [TypeId::of::<String>(), TypeId::of::<std::ffi::OsString>()];
        let root = crate::line::cli::program();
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
        assert_eq!(unmarked(&crate::line::cli::line(), "dkc"), ["dkc set value"]);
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
        assert_eq!(redact_words(words, &mut crate::line::cli::program()), "--inventory S data set k … -nS");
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
            let Ok(parsed) = crate::line::cli::parse_line(&words) else {
                return Err(TestCaseError::reject("the line does not parse"));
            };
            let Verb::Data(args) = &parsed.command else { panic!("{words:?}") };
            let Some(crate::commands::data::DataCommand::Set { given, .. }) = &args.command else { panic!("{words:?}") };
            prop_assert_eq!(given.value.as_deref(), Some(value.as_str()));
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
