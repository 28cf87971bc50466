//! Tests the bounds of guessing with generated lines, also where names collide with dkc's words.

use dkc_inventory::edit::{self, RegisterCluster, RegisterHosts, RegisterSlave};
use dkc_inventory::model::{Inventory, NodeName};
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use proptest::test_runner::RngSeed;

use super::tests::context;
use super::*;
use crate::words::syntax::{Mark, Syntax};
use crate::words::target::Entity;

/// Names that are also verbs, nouns, fillers, parameters, Redis commands or forms of a server.
const COLLIDING_NAMES: &str = "node0 node1 node2 server1 slave0 c0 c0-1 stop backup get db all to read proxy";
/// Values that are also names, numbers of nodes, parameters, keywords or commands.
const COLLIDING_VALUES: &str =
    "c0 c0-1 h2 h4 spare 0 1 1000000 read log_level k=v cluster slave get stop all to";

/// Returns an inventory with one cluster on the first three hosts, and a slave on the fourth.
fn context_with(cluster: &str, hosts: &[String]) -> Context {
    let request = RegisterHosts {
        hosts: hosts.iter().map(|host| host.parse().unwrap()).collect(),
        ..Default::default()
    };
    let inventory = edit::register_hosts(&Inventory::empty(), &request).unwrap().inventory;
    let request = RegisterCluster {
        name: cluster.parse().unwrap(),
        servers: hosts[..3].iter().map(|host| host.parse().unwrap()).collect(),
        replicas: None,
        tablets: None,
        config: None,
        parameters: Default::default(),
    };
    let inventory = edit::register_cluster(&inventory, &request, &mut uuid::Uuid::new_v4).unwrap().inventory;
    let slave = RegisterSlave { cluster: request.name, id: None, host: hosts[3].parse().ok() };
    let inventory = edit::register_slave(&inventory, &slave, &mut uuid::Uuid::new_v4).unwrap().inventory;
    Context { inventory, ..Context::default() }
}

fn colliding_hosts() -> impl Strategy<Value = Words> {
    subsequence(split(COLLIDING_NAMES), 5).prop_shuffle()
}

fn two_clusters() -> &'static Context {
    static CONTEXT: std::sync::LazyLock<Context> = std::sync::LazyLock::new(|| context(true));
    &CONTEXT
}

/// Generates a command's name or synonym, and words that each have a meaning of their own.
fn any_start_and_arguments() -> impl Strategy<Value = (Words, Words)> {
    let synonyms = tree::forms().flat_map(|(form, _)| split(form.verbs)).map(|verb| vec![verb]);
    let starts: Vec<Words> = tree::commands().map(|(name, _)| split(name)).chain(synonyms).collect();
    let words = split("c0 c1 c0/2 c0-slave0 h1 h5 h9 77 /d k=v log_level zebra --no=1 --json=x");
    (select(starts), subsequence(words, 0..4).prop_shuffle())
}

/// Returns whether the word, or the thing that it names, is in a full line or in a note.
fn is_kept(word: &str, reading: &Reading, context: &Context) -> bool {
    let lines = reading.lines.iter().map(|line| line.join(" ")).chain(reading.notes.iter().cloned());
    let text = lines.collect::<Words>().join(" ");
    let has_node = |node: &NodeName| {
        let host = context.inventory.host_of(node).unwrap();
        text.contains(&Entity::Node(node.clone()).to_string())
            || text.contains(&format!(" {host}"))
            || match node {
                NodeName::Server(_, number) => ["--no", "server"].map(|name| format!("{name} {number}")),
                NodeName::Slave(_, id) => ["--id", "--slave"].map(|name| format!("{name} {id}")),
            }
            .iter()
            .any(|option| text.contains(option))
    };
    let word = word.strip_prefix("--no=").unwrap_or(word);
    let meanings = context.resolver().meanings(word);
    text.contains(word)
        || meanings.iter().flat_map(|entity| entity.nodes(&context.inventory)).any(|node| has_node(&node))
}

fn command_names(line: &str, context: &Context) -> Option<Words> {
    let lines = rewrite(&split(line), context).ok()?.lines;
    lines.iter().map(|line| Some(path::recognise(line, context)?.name())).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_full_form_whose_names_exist_is_never_rewritten(
        cluster in select(split(&format!("{COLLIDING_NAMES} 1 100"))),
        hosts in colliding_hosts(),
    ) {
        let context = context_with(&cluster, &hosts);
        let forms = "stop cluster -n C --no 1; modify host H F --zone z; unregister host F; show host H F; show cluster C; \
            grow -n C F; replace -n C --no 1 --address F; logs -n C; exec H -- true; maintenance enter H; fetch H; \
            trust update H; status host H; data set -n C H C; restore -n C --backup b H F; use cluster C; \
            launch cluster -n new F; apply config -c C; modify config -c C log_level=debug; apply -";
        for form in forms.split("; ") {
            let line = split(&form.replace('C', &cluster).replace('H', &hosts[0]).replace('F', &hosts[4]));
            prop_assert_eq!(read(&line, &context), Ok(vec![line]));
        }
    }

    #[test]
    fn the_name_of_a_host_means_that_host(names in colliding_hosts(), domain in select(vec!["", ".lab.test"])) {
        let hosts: Words = names.iter().map(|name| format!("{name}{domain}")).collect();
        let context = context_with("c9", &hosts);
        for (number, (name, host)) in names.iter().zip(&hosts).enumerate().take(3) {
            for (line, full) in [
                (format!("restart {name}"), format!("restart cluster -n c9 --no {number}")),
                (format!("shrink c9 {name}"), format!("shrink -n c9 --no {number}")),
                (format!("remove {name}"), format!("shrink -n c9 --no {number}")),
                (format!("modify host {name} --zone z"), format!("modify host {host} --zone z")),
                (format!("status {name}"), format!("status host {host}")),
            ] {
                prop_assert_eq!(read(&split(&line), &context), Ok(vec![split(&full)]), "{}", line);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn no_word_is_dropped((start, arguments) in any_start_and_arguments()) {
        if let Ok(reading) = rewrite(&[start, arguments.clone()].concat(), two_clusters()) {
            for word in &arguments {
                prop_assert!(is_kept(word, &reading, two_clusters()), "{} in {:?}", word, reading);
            }
        }
    }

    #[test]
    fn strict_mode_runs_a_change_only_as_it_was_typed((start, arguments) in any_start_and_arguments()) {
        let line = [start, arguments, split("--strict")].concat();
        if let Ok(reading) = rewrite(&line, two_clusters()).and_then(|it| strict::check(it, &line, two_clusters())) {
            let is_harmless = reading.lines.iter().all(|line| tree::only_reads(line));
            prop_assert!(is_harmless || reading.lines == [line], "{:?}", reading);
        }
    }
}

#[test]
fn a_name_that_is_also_a_noun_is_not_dropped() {
    let context = context_with("db", &split("db h2 h3 cluster h5"));
    assert_eq!(read(&split("cluster status h2"), &context), Ok(vec![split("status host cluster h2")]));
    assert_eq!(read(&split("remove db slaves h5"), &context).unwrap_err().what, "h5 has no slave");
}

#[test]
fn a_value_never_decides_which_command_runs() {
    let forms = "set k V; set k V ex 5; data set k V; put k V; hset k f V; rpush k V; stop --timeout V; stop c0 --confirm V; \
                 restart c0 --rolling --at-once V; modify h2 --zone V; modify c0 --replicas V; add h8 --group V; \
                 add h8 --user V; modify slave0 --host V; set log_level V; modify c0 log_level V; backup --timeout V";
    let context = context(false);
    for form in forms.split("; ") {
        let plain =
            command_names(&form.replace('V', if form.contains("--host") { "h9" } else { "7" }), &context);
        assert!(plain.is_some(), "{form}");
        for line in split(COLLIDING_VALUES).iter().map(|value| form.replace('V', value)) {
            let found = command_names(&line, &context);
            // An option may refuse its value, but a key takes any.
            assert!(found == plain || found.is_none() && form.contains("--"), "{line}: {found:?}");
        }
    }
}

#[test]
fn a_refused_command_never_becomes_a_redis_command() {
    let (context, (sender, _)) = (context(false), tree::marked(Mark::TakesRedisCommand));
    let shared = tree::commands().filter(|(_, command)| dkc_resp::find(command.get_name()).is_some());
    // These two take no bare words, and leave every line with a key or a pattern to Redis.
    let shared = shared.filter(|(name, _)| !["data keys", "data watch"].contains(name));
    let mut refused = 0;
    for (name, _) in shared {
        let start = if name == "set" { "set timeout" } else { name };
        for rest in ["", "k", "k 1M", "k 1 hour", "k 0 payload", "note call get", "k -x", "a b c d"] {
            let found = command_names(&format!("{start} {rest}"), &context);
            refused += usize::from(found.is_none());
            assert_ne!(found, Some(vec![sender.to_owned()]), "{start} {rest}");
        }
    }
    assert!(refused > 50, "{refused}");
}

#[test]
fn every_declaration_fits_its_command() {
    let mut forms = std::collections::BTreeSet::new();
    for (name, command) in tree::commands() {
        let syntax = Syntax::of(command);
        for (option, _) in &syntax.main {
            assert!(crate::words::syntax::slots::option(command, option).is_some(), "{name} --{option}");
        }
        let is_choice = |word| command.find_subcommand(word).is_some() || tree::is_keyword(word);
        assert!(syntax.default.is_none_or(is_choice), "{name}");
        for noun in syntax.nouns.split_whitespace().chain(syntax.forms.iter().filter_map(|form| form.noun)) {
            assert_eq!(crate::words::spellings::noun(noun), Some(noun), "{name}");
        }
        for form in &syntax.forms {
            for verb in form.verbs.split(' ') {
                assert!(forms.insert((verb, form.noun)), "{name} declares {verb} a second time");
                assert!(form.noun.is_some() || !tree::is_verb(verb), "{name} declares the verb {verb}");
            }
        }
    }
}

#[test]
fn every_idiom_keeps_its_values_and_every_topic_only_reads() {
    let context = context(false);
    for (name, command) in tree::commands() {
        for idiom in Syntax::of(command).idioms.iter().filter(|idiom| idiom.refusal.is_none()) {
            let parts = idiom.pattern.split(' ').map(|part| part.trim_end_matches('?'));
            for part in parts.filter(|part| crate::words::syntax::idiom::is_placeholder(part)) {
                assert!(has(idiom.template, part), "{idiom:?}");
            }
            assert!(
                !["--yes", "--confirm", "--allow", "--force"].iter().any(|it| idiom.template.contains(it))
            );
        }
        for topic in &Syntax::of(command).topics {
            assert!(
                only_reads(&split(&format!("{name} {}", topic.arguments)), &context),
                "{name}: {topic:?}"
            );
        }
    }
}

#[test]
fn no_idiom_takes_a_redis_command_from_a_script() {
    let context = Context { is_script: true, ..context(false) };
    for line in ["get pods", "set loglevel debug", "auth enable", "watch k", "del a key", "set the host"] {
        let reading = interpret(&split(line), &context).unwrap();
        assert_eq!((reading.lines, reading.notes), (vec![split(&format!("data run {line}"))], Vec::new()));
    }
    assert!(read(&split("status disk"), &context).is_err());
}

/// `help` is the exception, because every error may recommend it.
#[test]
fn the_grammar_names_no_verb() {
    let files =
        ["src/line/grammar", "src/words/syntax"].into_iter().flat_map(|dir| std::fs::read_dir(dir).unwrap());
    for path in files.map(|entry| entry.unwrap().path()) {
        let tests = ["tests.rs", "bounds.rs", "readings.txt", "collisions.rs"];
        if path.is_dir() || tests.iter().any(|name| path.ends_with(name)) {
            continue;
        }
        let text = std::fs::read_to_string(&path).unwrap();
        let code =
            text.split("mod tests {").next().unwrap().lines().filter(|line| !line.trim().starts_with("//"));
        for literal in code.flat_map(|line| line.split('"').skip(1).step_by(2)) {
            let first = literal.split(' ').next().unwrap();
            assert!(has("help ?", first) || !tree::is_verb(first), "{}: {literal}", path.display());
        }
    }
}
