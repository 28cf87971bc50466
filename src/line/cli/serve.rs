//! Lets `dkc serve` take the arguments of `redis-server` among its own options.

use std::ffi::OsString;

pub(crate) use dkcd::container::is_in_image;

use crate::words::arguments::Secret;

/// The id of the argument of `serve` that receives them.
const REDIS_SERVER: &str = "redis_server";
/// The options that Redis has too, with values that dkc's parser would refuse.
const OPTIONS_SHARED_WITH_REDIS: [&str; 2] = ["--bind", "--timeout"];

/// Marks the arguments of `redis-server` as secret, because a password may be among them. The crate that
/// defines `serve` does not know [`Secret`].
pub(super) fn with_secrets(root: clap::Command) -> clap::Command {
    fn all(values: &[String]) -> Vec<&str> {
        values.iter().map(String::as_str).collect()
    }
    let mark = |argument: clap::Arg| {
        if argument.get_id() == REDIS_SERVER { argument.add(Secret::Among(all)) } else { argument }
    };
    root.mut_subcommands(|verb| if verb.get_name() == "serve" { verb.mut_args(mark) } else { verb })
}

/// Turns a command for the image of Redis or Valkey into one for `serve`. Such a command starts with the
/// server's name, a configuration file or an option that the shell does not have.
fn with_implied_serve(program: &clap::Command, mut arguments: Vec<OsString>) -> Vec<OsString> {
    let first = arguments.get(1).map(|word| word.to_string_lossy().into_owned()).unwrap_or_default();
    let name = first.split_once('=').map_or(first.as_str(), |(name, _)| name);
    let is_for_shell = |long: &str| {
        matches!(long, "" | "help" | "version")
            || program.get_arguments().any(|option| option.get_long() == Some(long))
    };
    let gives_commands = |word: &str| {
        ["-c", "-f", "--command", "--file"].iter().any(|option| word.starts_with(option))
            || program.find_subcommand(word).is_some()
    };
    let has_verb = arguments.iter().skip(1).any(|word| gives_commands(&word.to_string_lossy()));
    let is_for_serve = match name.strip_prefix("--") {
        Some(long) => !is_for_shell(long) || (OPTIONS_SHARED_WITH_REDIS.contains(&name) && !has_verb),
        None => first.ends_with(".conf"),
    };
    let is_server = |word: &OsString| {
        ["redis-server", "valkey-server"].iter().any(|name| std::path::Path::new(word).ends_with(name))
    };
    if arguments.first().is_some_and(is_server) {
        arguments.splice(..1, ["dkc".into(), "serve".into()]);
    } else if arguments.get(1).is_some_and(is_server) {
        arguments[1] = "serve".into();
    } else if is_for_serve {
        arguments.insert(1, "serve".into());
    }
    arguments
}

/// Moves the arguments of `redis-server` behind `--`, because clap recognises no option after the first of
/// them. The arguments of any other command stay as they are. In the image, `serve` may be left out.
pub(crate) fn own_options_first(program: &clap::Command, arguments: Vec<OsString>) -> Vec<OsString> {
    let arguments = if is_in_image() { with_implied_serve(program, arguments) } else { arguments };
    let mut words = arguments.iter().cloned();
    let (mut own, mut redis) = (Vec::from_iter(words.next()), Vec::new());
    let mut serve: Option<&clap::Command> = None;
    while let Some(word) = words.next() {
        let text = word.to_string_lossy().into_owned();
        let name = text.split_once('=').map_or(text.as_str(), |(name, _)| name);
        let options = || serve.into_iter().chain([program]).flat_map(clap::Command::get_arguments);
        let (option, has_value) = match (name.strip_prefix("--"), text.strip_prefix('-')) {
            (Some(long), _) => (options().find(|option| option.get_long() == Some(long)), text.contains('=')),
            // In a group such as `-yo`, the first option that takes a value is the last one.
            (None, letters) => {
                let mut letters = letters.unwrap_or_default().chars();
                let short = |letter| options().find(|option| option.get_short() == Some(letter));
                let first = letters.clone().next().and_then(short);
                let valued =
                    letters.by_ref().map_while(short).find(|option| option.get_action().takes_values());
                (valued.or(first), letters.next().is_some())
            }
        };
        match option {
            Some(option) if serve.is_none() || !OPTIONS_SHARED_WITH_REDIS.contains(&name) => {
                own.push(word);
                if option.get_action().takes_values() && !has_value {
                    own.extend(words.next());
                }
            }
            _ if serve.is_none() && text != "serve" => return arguments,
            _ if serve.is_none() => {
                serve = program.find_subcommand("serve");
                own.push(word);
            }
            _ if text == "--help" || text == "-h" => own.push(word),
            _ if text == "--version" || text == "-V" => return vec![own.remove(0), word],
            _ if text == "--" => redis.extend(words.by_ref()),
            // A password may look like an option.
            _ if text.eq_ignore_ascii_case("--requirepass") => {
                redis.push(word);
                redis.extend(words.next());
            }
            _ => redis.push(word),
        }
    }
    if !redis.is_empty() {
        own.push("--".into());
    }
    [own, redis].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_for_the_image_of_redis_implies_serve() {
        let program = crate::line::cli::program();
        let words = |line: &str| format!("dkc {line}").split(' ').map(OsString::from).collect::<Vec<_>>();
        for (typed, want) in [
            ("--appendonly yes --requirepass x", "serve --appendonly yes --requirepass x"),
            ("--timeout=0", "serve --timeout=0"),
            ("/etc/redis.conf --port 1", "serve /etc/redis.conf --port 1"),
            ("valkey-server --port 1", "serve --port 1"),
            ("sidecar --check", "sidecar --check"),
            ("--timeout 5s status", "--timeout 5s status"),
            ("--timeout 5s -f steps.dkc", "--timeout 5s -f steps.dkc"),
            ("--version", "--version"),
            ("--inventory=a.conf status", "--inventory=a.conf status"),
        ] {
            assert_eq!(with_implied_serve(&program, words(typed)), words(want));
        }
        let linked = ["/usr/bin/redis-server", "--port", "1"].map(OsString::from);
        assert_eq!(with_implied_serve(&program, linked.into()), words("serve --port 1"));
    }

    #[test]
    fn dkc_options_can_be_mixed_with_redis_server_options() {
        let program = crate::line::cli::program();
        let words = |line: &str| format!("dkc {line}").split(' ').map(OsString::from).collect::<Vec<_>>();
        for (typed, want) in [
            ("serve f --save 60 1 --dir d --check --hz 1", "serve --dir d --check -- f --save 60 1 --hz 1"),
            ("-o json serve --bind * -::* --dir=d -h", "-o json serve --dir=d -h -- --bind * -::*"),
            ("serve --requirepass -y --timeout 0", "serve -- --requirepass -y --timeout 0"),
            ("serve f -yo json -yojson g", "serve -yo json -yojson -- f g"),
            ("serve --port 1 --version", "--version"),
            ("serve --requirepass --version", "serve -- --requirepass --version"),
            ("serve --dir d", "serve --dir d"),
            ("help serve --port 1", "help serve --port 1"),
        ] {
            assert_eq!(own_options_first(&program, words(typed)), words(want));
        }
    }
}
