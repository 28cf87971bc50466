//! Rewrites shorthand that the parser rejects into a valid command line.
//!
//! It accepts a bare name where a noun or flag is expected, so that `status c0` becomes `status cluster -n
//! c0`. It also accepts some syntax of the predecessor systems: K2HDKC's dashboard, CHMPX and the PAXOS
//! shell.
//!
//! *Invariant:* a line that parses is never rewritten.

use std::collections::{BTreeMap, BTreeSet};

use clap::ValueEnum as _;
use dkc_base::ids::NodeAddress;
use dkc_inventory::model::Inventory;

use crate::cli::parse_line;
use crate::commands::ring::Word;

/// The default port of a pair's upstream. The legacy `--server-address` flag did not require a port.
const MEMCACHED_PORT: u16 = 11211;

/// The verb must be among this many first arguments of the program.
const OPTIONS_MAX: usize = 8;

/// The names that are registered in the inventory.
#[derive(Debug, Default)]
pub struct Names {
    clusters: BTreeSet<String>,
    hosts: BTreeSet<String>,
    slaves: BTreeSet<String>,
    /// The flags `-n` and `--no` that select each server, by its address.
    servers: BTreeMap<String, [String; 2]>,
}

impl Names {
    pub fn of(inventory: &Inventory) -> Names {
        Names {
            clusters: inventory.clusters.keys().map(ToString::to_string).collect(),
            hosts: inventory.hosts.keys().map(ToString::to_string).collect(),
            slaves: inventory.slaves.keys().map(ToString::to_string).collect(),
            servers: inventory
                .clusters
                .iter()
                .flat_map(|(name, cluster)| {
                    cluster.servers.iter().map(move |server| {
                        (server.address.to_string(), [format!("-n{name}"), format!("--no={}", server.number)])
                    })
                })
                .collect(),
        }
    }
}

/// Returns the first rewrite of the line that parses, if there is one.
pub fn meant(words: &[String], names: &Names) -> Option<Vec<String>> {
    readings(words, names).into_iter().find(|reading| parse_line(reading).is_ok())
}

/// Returns whether the line could be shorthand for some inventory. A batch is checked before it runs, so its
/// earlier lines may still register the names.
pub fn may_mean_something(words: &[String]) -> bool {
    let registered = |word: &String| {
        let one = || BTreeSet::from([word.clone()]);
        let servers = [(word.clone(), ["-nc0".into(), "--no=0".into()])].into();
        [
            Names { clusters: one(), ..Names::default() },
            Names { hosts: one(), slaves: one(), servers, ..Names::default() },
        ]
    };
    words.iter().take(3).flat_map(registered).any(|names| meant(words, &names).is_some())
}

/// Like [`meant()`], but for the program's arguments, where options may precede the verb.
pub fn meant_after_options(words: &[String], names: &Names) -> Option<Vec<String>> {
    let begins = (0..words.len().min(OPTIONS_MAX)).filter(|at| !words[*at].starts_with('-'));
    begins.into_iter().find_map(|at| {
        let (options, line) = words.split_at(at);
        Some([options, &meant(line, names)?].concat())
    })
}

/// Returns the possible rewrites of a line, in order of preference. They may be invalid.
fn readings(words: &[String], names: &Names) -> Vec<Vec<String>> {
    let Some((verb, rest)) = words.split_first() else { return Vec::new() };
    let with = |between: &[&str], rest: &[String]| {
        let between = between.iter().map(|word| (*word).to_owned());
        std::iter::once(verb.clone()).chain(between).chain(rest.iter().cloned()).collect::<Vec<_>>()
    };
    let mut readings = Vec::new();
    if let Some(word) = control_word(verb) {
        // `SERVICEOUT 10.0.0.10:8020`
        let rest = rest
            .iter()
            .flat_map(|word| names.servers.get(word).map_or(std::slice::from_ref(word), |flags| flags));
        readings.push(["ring".to_owned(), word].into_iter().chain(rest.cloned()).collect());
    }
    match rest {
        // `status c0`, `logs c0`, `check 10.0.0.10`
        [name, ..] if names.clusters.contains(name) => {
            let nouns =
                if has_noun(verb, "cluster") { &[&["cluster", "-n"][..], &["cluster"]][..] } else { &[] };
            readings.extend(nouns.iter().chain([&&["-n"][..]]).map(|between| with(between, rest)));
        }
        [name, ..] if names.hosts.contains(name) && has_noun(verb, "host") => {
            readings.push(with(&["host"], rest))
        }
        // `stop css c0`, `unregister slave 0`
        [noun, name, ..] if names.clusters.contains(name) => readings.push(with(&[noun, "-n"], &rest[1..])),
        [noun, name, ..] if names.slaves.contains(name) => readings.push(with(&[noun, "--id"], &rest[1..])),
        _ => {}
    }
    if let [noun, after @ ..] = rest
        && ["cluster", "css"].contains(&noun.as_str())
    {
        // `grow cluster -n c0 …`: drop the noun, since `grow` applies only to clusters.
        readings.push(with(&[], after));
    }
    readings.push(with_upstream(words));
    if verb == "replace" {
        readings.push(with_each_server_once(words));
    }
    readings
}

/// Maps a CHMPX control command to the word that `ring` accepts. `split` is excluded, because it is
/// dkc's own.
fn control_word(verb: &str) -> Option<String> {
    let word = Word::from_str(verb, true).ok().filter(|word| !matches!(word, Word::Split))?;
    Some(word.to_possible_value()?.get_name().to_owned())
}

fn has_noun(verb: &str, noun: &str) -> bool {
    let line = crate::cli::line();
    let Some(verb) = line.find_subcommand(verb) else { return false };
    let is_value =
        |argument: &clap::Arg| argument.get_possible_values().iter().any(|value| value.matches(noun, false));
    verb.find_subcommand(noun).is_some() || verb.get_positionals().next().is_some_and(is_value)
}

/// Rewrites `register pair --server-address 192.168.1.200` to use `--upstream`.
fn with_upstream(words: &[String]) -> Vec<String> {
    let mut is_address = false;
    let read = |word: &String| match std::mem::replace(&mut is_address, word == "--server-address") {
        _ if is_address => "--upstream".to_owned(),
        true if !word.contains(':') => format!("{word}:{MEMCACHED_PORT}"),
        _ => word.clone(),
    };
    words.iter().map(read).collect()
}

/// Drops the second of two addresses on one host, as in `replace --address 192.168.1.109:24222
/// 192.168.1.109:24222`. The legacy command used it for UDP.
fn with_each_server_once(words: &[String]) -> Vec<String> {
    let host = |word: &String| {
        let address = word.contains(':').then(|| word.parse::<NodeAddress>().ok()).flatten();
        address.map(|address| address.host)
    };
    let mut kept: Vec<String> = Vec::new();
    for word in words {
        let is_again = host(word).is_some_and(|found| kept.last().and_then(host) == Some(found));
        if !is_again {
            kept.push(word.clone());
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::legacy_words::{ELSEWHERE, advice};

    fn split(line: &str) -> Vec<String> {
        shlex::split(line).unwrap()
    }

    #[test]
    fn old_lines_are_read_as_what_they_mean() {
        let all = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let names = Names {
            servers: [("10.0.0.10:8020".into(), ["-nc0".into(), "--no=0".into()])].into(),
            clusters: all(&["c0"]),
            hosts: all(&["10.0.0.10"]),
            slaves: all(&["0"]),
        };
        let check = |line: &str, want: Option<&str>| {
            let got = meant(&split(line), &names).map(|words| words.join(" "));
            assert_eq!(got.as_deref(), want, "{line}");
            let after = meant_after_options(&split(&format!("-o json {line}")), &names);
            assert_eq!(after.map(|words| words.join(" ")), want.map(|want| format!("-o json {want}")));
        };
        check("status c0", Some("status cluster -n c0"));
        check("use c0", Some("use cluster c0"));
        check("start c0 --no 1", Some("start cluster -n c0 --no 1"));
        check("show c0", Some("show cluster -n c0"));
        check("logs c0", Some("logs -n c0"));
        check("unregister css c0", Some("unregister css -n c0"));
        check("stop slave 0", Some("stop slave --id 0"));
        check("SERVICEOUT -n c0 --no 2", Some("ring serviceout -n c0 --no 2"));
        check("SERVICEOUT 10.0.0.10:8020", Some("ring serviceout -nc0 --no=0"));
        check("DUMP", Some("ring dump"));
        check("SELFSTATUS", Some("ring selfstatus"));
        check("grow cluster -n c0 10.0.0.11:8020", Some("grow -n c0 10.0.0.11:8020"));
        check("check 10.0.0.10", Some("check host 10.0.0.10"));
        check("check 10.0.0.99", None);
        check("push 10.0.0.10 /etc/hostname", None);
        check(
            "replace --name css0 --no 0 --address 192.168.1.109:24222 192.168.1.109:24223",
            Some("replace --name css0 --no 0 --address 192.168.1.109:24222"),
        );
        check(
            "register pair --id 0 --server-address 192.168.1.200",
            Some("register pair --id 0 --upstream 192.168.1.200:11211"),
        );
        check("frobnicate c0", None);
        // A rewrite must never change the value that is stored.
        check("data set -n c0 k 10.0.0.1:80 10.0.0.1:81", None);
    }

    /// Every suggested command must be valid.
    #[test]
    fn all_advice_parses() {
        for (line, instead) in ELSEWHERE.iter().filter(|(_, instead)| !instead.contains(", ")) {
            let typed = instead.split("     ").next().unwrap();
            assert!(parse_line(&split(typed)).is_ok(), "{line}: {typed}");
        }
    }

    #[test]
    fn words_of_the_ancestors_lead_on() {
        let check = |line: &str, want: Option<&str>| {
            let got = advice(&split(line)).map(|advice| advice.split("     ").next().unwrap());
            assert_eq!(got, want, "{line}");
        };
        check("AUTOMERGE=off", Some("modify config -c c0 automerge=off"));
        check("WAIT_SEC_STARTUP", Some("modify config -c c0 before_start_pause_s=10"));
        check("delete cluster c0", Some("destroy cluster -n c0"));
        check("openstack server list", Some("launch cluster -n c0 --servers 3 --from @GROUP"));
        check("stats", None);
    }
}
