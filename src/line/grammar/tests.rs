//! Tests the reading of lines: a table of typical lines, and every command with every form of target.

use clap::Command;
use dkc_cluster::config::Protocol;
use dkc_inventory::edit::{self, RegisterCluster, RegisterHosts, RegisterPair, RegisterSlave};
use dkc_inventory::model::Inventory;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::commands::help::{TASKS, TOPICS};
use crate::words::legacy_commands;
use crate::words::legacy_commands::REPLACEMENTS;
use crate::words::syntax::{Positional, Slots};

/// Returns an inventory with the cluster c0 on h1 to h3, its slave 0 on h4, and h5 to h7 in the group
/// `spare`. h2 is also the group `rack2`. `more` adds the cluster c1 on h6, and the slave 1 on h2.
pub(super) fn context(more: bool) -> Context {
    let mut inventory = Inventory::empty();
    for (hosts, group) in [("h1 h3 h4", ""), ("h2", "rack2"), ("h5 h6 h7", "spare")] {
        let hosts = hosts.split(' ').map(|host| host.parse().unwrap()).collect();
        let request = RegisterHosts { hosts, group: split(group), ..RegisterHosts::default() };
        inventory = edit::register_hosts(&inventory, &request).unwrap().inventory;
    }
    let count = 1 + usize::from(more);
    for (name, servers) in [("c0", "h1 h2 h3"), ("c1", "h6")].into_iter().take(count) {
        let request = RegisterCluster {
            name: name.parse().unwrap(),
            servers: servers.split(' ').map(|host| host.parse().unwrap()).collect(),
            replicas: None,
            tablets: None,
            config: None,
            parameters: Default::default(),
        };
        inventory = edit::register_cluster(&inventory, &request, &mut uuid::Uuid::new_v4).unwrap().inventory;
    }
    for (id, host) in ["h4", "h2"].into_iter().take(count).enumerate() {
        let slave = RegisterSlave { cluster: "c0".parse().unwrap(), id: None, host: host.parse().ok() };
        inventory = edit::register_slave(&inventory, &slave, &mut uuid::Uuid::new_v4).unwrap().inventory;
        let pair = RegisterPair { id: dkc_base::ids::SlaveId(id as u32), ..RegisterPair::default() };
        inventory = edit::register_pair(&inventory, &pair).unwrap().inventory;
    }
    Context { inventory, ..Context::default() }
}

fn split_args(line: &str) -> Words {
    shlex::split(line).unwrap()
}

/// Returns the full lines, or the error's message and advice.
fn parse_result(line: &str, context: &Context) -> String {
    match interpret(&split_args(line), context) {
        Ok(reading) => {
            let lines = reading.lines.iter().map(|line| join_words(line)).collect::<Words>().join("; ");
            reading.notes.iter().fold(lines, |text, note| format!("{text}     ({note})"))
        }
        Err(error) => format!("! {} → {}", error.what, error.next.to_string().replace('\n', " → ")),
    }
}

/// Checks the lines of `readings.txt`. `UPDATE=1` writes what they are read as.
#[test]
fn typical_lines_parse_to_their_recorded_full_forms() {
    const PATH: &str = "src/line/grammar/readings.txt";
    let (wanted, mut context) = (std::fs::read_to_string(PATH).unwrap(), context(false));
    let mut text = String::new();
    for line in wanted.lines().filter(|line| !line.starts_with("    ")) {
        text += &format!("{line}\n");
        if line.starts_with("# With two clusters") {
            context = self::context(true);
        } else if !line.is_empty() && !line.starts_with('#') {
            text += &format!("    {}\n", parse_result(line, &context));
        }
    }
    if std::env::var_os("UPDATE").is_some() {
        return std::fs::write(PATH, text).unwrap();
    }
    text.lines().zip(wanted.lines()).for_each(|(got, want)| assert_eq!(got, want));
    assert_eq!(text.len(), wanted.len());
}

fn leaves(command: &'static Command, above: &str) -> Vec<(String, &'static Command)> {
    let below = command.get_subcommands().filter(|next| !next.is_hide_set());
    let found: Vec<_> =
        below.flat_map(|next| leaves(next, &format!("{above}{} ", next.get_name()))).collect();
    if found.is_empty() { vec![(above.trim().to_owned(), command)] } else { found }
}

/// Returns the line with the target in its place. Other arguments may still be missing.
fn with_target(line: &str, context: &Context) -> Result<String, String> {
    let outline = path::find(&split_args(line), context).map_err(|error| error.what)?;
    let outline = outline.prepared(context).map_err(|error| error.what)?.remove(0);
    let filled = fill::fill(outline, context).map_err(|error| error.what)?;
    if filled.slots().positional != Positional::Selectors || filled.bare.is_empty() {
        return Ok(join_words(&filled.to_words()));
    }
    // The command resolves these itself.
    let names = &filled.bare[usize::from(filled.slots().keyword.is_some())..];
    let targets = context.resolver().all(names, None).map_err(|error| error.what)?;
    let hosts =
        targets.iter().flat_map(|target| target.hosts(&context.inventory)).map(|host| format!("{host} "));
    Ok(format!("{} {}", join_words(&filled.to_words()), hosts.collect::<String>()))
}

#[test]
fn every_command_takes_every_form_of_its_targets() {
    const SERVER: &str = "1, No.1, server 1, c0 1, c0-1, c0/1, h2:8020, h2, host h2, @rack2, rack2";
    const SLAVE: &str = "slave 0, slave0, c0-slave0, c0/slave0, h4";
    let context = context(false);
    let mut tried = 0;
    for (name, command) in leaves(root(), "") {
        let slots = Slots::for_command(command);
        let is_new = ["launch cluster", "register cluster", "register host", "register slave", "adopt slave"];
        // A key may be any word, so `data` takes a cluster only as an option or as a word too many.
        if is_new.contains(&name.as_str()) || name.starts_with("data") {
            continue;
        }
        let takes_hosts = matches!(slots.positional, Positional::Hosts | Positional::Selectors);
        let (for_server, for_slave) = (slots.server.is_some(), slots.slave.is_some());
        let mut cases = vec![
            (slots.cluster.is_some(), "c0, cluster c0", &["c0"][..]),
            (for_server || takes_hosts, SERVER, &["--no 1", "h2"]),
            (for_slave || takes_hosts, SLAVE, &["--id 0", "--slave 0", "h4"]),
            (slots.positional == Positional::Addresses, "h5, @spare, c0 spare, c0 h5,h6", &["h5"]),
        ];
        cases.retain(|(is_taken, ..)| *is_taken);
        for (_, forms, places) in cases {
            for form in forms.split(", ") {
                let line = with_target(&format!("{name} {form}"), &context);
                let is_placed =
                    line.as_ref().is_ok_and(|line| places.iter().any(|place| line.contains(place)));
                assert!(is_placed, "{name} {form}: {line:?}");
                tried += 1;
            }
        }
        // Any other target is refused with a line that works, and never changes a whole cluster.
        for form in [SERVER, SLAVE, "c0, h5, nobody"].iter().flat_map(|forms| forms.split(", ")) {
            let line = split_args(&format!("{name} {form}"));
            match read(&line, &context) {
                Ok(lines) if !for_server && slots.cluster.is_some() && form == "c0/1" && !takes_hosts => {
                    assert!(tree::only_reads(&lines[0]) || lines[0] == line, "{line:?}: {lines:?}")
                }
                Ok(_) => {}
                Err(error) => assert_has_command(&line, &error, &context),
            }
        }
    }
    assert!(tried > 600, "{tried}");
}

#[track_caller]
fn assert_has_command(line: &[String], error: &CommandError, context: &Context) {
    let advice = error.next.to_string();
    assert!(advice.lines().any(|text| advice::is_command(text, context)), "{line:?}: {error}");
}

#[test]
fn every_spelling_and_every_example_names_a_command() {
    let context = context(false);
    for (_, command) in tree::forms() {
        assert!(
            path::find(&split_args(command), &context).is_ok_and(|it| it.unknown.is_empty()),
            "{command}"
        );
    }
    let topics =
        TOPICS.iter().flat_map(|(_, text)| text.lines()).filter_map(|line| line.strip_prefix("    "));
    let topics = topics.filter_map(|line| line.split("  ").next());
    for example in TASKS.iter().flat_map(|(_, verbs)| *verbs).map(|row| row.1).chain(topics) {
        let own = example.replace("10.0.0.11", "h2").replace("10.0.0.12", "h3").replace("10.0.0.13", "h5");
        assert!(read(&split_args(&own), &context).is_ok(), "{example}: {}", parse_result(&own, &context));
    }
}

#[test]
fn a_line_in_full_form_is_not_rewritten() {
    let context = context(false);
    for (_, command) in
        leaves(root(), "").into_iter().chain(root().get_subcommands().map(|it| (String::new(), it)))
    {
        let page = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        for example in
            page.lines().skip_while(|line| *line != "EXAMPLES").skip(1).take_while(|it| !it.is_empty())
        {
            let line = split_args(example.split(" > ").next().unwrap());
            assert_eq!(read(&line, &context), Ok(vec![line]));
        }
    }
}

/// Every suggested command must be valid.
#[test]
fn all_legacy_advice_parses() {
    for (line, replacement) in REPLACEMENTS.iter().filter(|(_, replacement)| !replacement.contains(", ")) {
        let typed = replacement.split("     ").next().unwrap();
        assert!(is_full_form(&split_args(typed)), "{line}: {typed}");
    }
}

#[test]
fn commands_of_predecessor_tools_get_advice() {
    let check = |line: &str, want: Option<&str>| {
        let got =
            legacy_commands::advice(&split_args(line)).map(|advice| advice.split("     ").next().unwrap());
        assert_eq!(got, want, "{line}");
    };
    check("AUTOMERGE=off", Some("modify config -c c0 automerge=off"));
    check("WAIT_SEC_STARTUP", Some("modify config -c c0 before_start_pause_s=10"));
    check("delete cluster c0", Some("destroy cluster -n c0"));
    check("openstack server list", Some("launch cluster -n c0 --servers 3 --from @GROUP"));
    check("stats", None);
}

#[test]
fn completion_offers_what_the_line_can_take_next() {
    let context = context(false);
    let check = |line: &str, want: &str| {
        let (before, last) = line.rsplit_once(' ').unwrap_or(("", line));
        let found = assist::complete(&split_args(before), last, &context, &Default::default());
        assert_eq!(found.into_iter().map(|it| it.word).collect::<Words>().join(" "), want, "{line}");
    };
    check("stop ", "cluster slave c0 c0-0 c0-1 c0-2 c0-slave0 h1 h2 h3 h4 @rack2");
    check("stop server ", "0 1 2");
    check("stop slave ", "0");
    check("shrink c0 h", "h1 h2 h3");
    check("shrink No", "No.0 No.1 No.2");
    check("replace h2 ", "h5 h6 h7 @spare");
    check("grow c0 ", "h5 h6 h7 @spare");
    check("launch c1 h5 ", "h6 h7 @spare");
    check("logs c0/", "c0/0 c0/1 c0/2 c0/slave0");
    check("restart c0 --ro", "--rolling");
    check("modify c0 log_l", "log_level=");
    check("ring t", "tablets");
    check("help reco", "recover");
    check("help acc", "accidents");
    check("hgeta", "hgetall");
    check("data HGETA", "HGETALL");
    check("set k v n", "nx");
    check("drai", "drain");
}

#[test]
fn the_hint_is_updated_after_every_word() {
    let context = context(false);
    let check = |line: &str, want: &str| {
        let hint = assist::hint(&split_args(line), &context).unwrap_or_default();
        assert!(hint.starts_with(want), "{line}: {hint}");
    };
    check("replace", "[CLUSTER] SERVER HOST:PORT [--stage]");
    check("replace h2", "HOST:PORT [--stage]");
    check("replace h2 h5 --stage", "[--allow-no-tolerance]");
    check("launch", "CLUSTER [HOST...]");
    check("logs h2 --since", "TIME");
    check("backup c0", "[PLACE] [BACKUP]");
    check("data hset user:1", "field value");
}

#[test]
fn every_spelling_of_a_verb_can_be_typed_alone_and_before_a_noun() {
    let context = context(false);
    let spellings = tree::forms().map(|(form, _)| form.verbs);
    let verbs = spellings.chain(dkc_resp::COMMANDS.iter().map(|row| row.name)).flat_map(split);
    for line in verbs.flat_map(|verb| ["", "host", "c0"].map(|noun| split(&format!("{verb} {noun}")))) {
        if let Err(error) = read(&line, &context) {
            assert_has_command(&line, &error, &context);
        }
        assist::hint(&line, &context);
        assert_eq!(assist::roles(&line, &context).len(), line.len());
    }
}

/// Generates command lines that take different paths through the parsing stages.
fn any_line() -> impl Strategy<Value = Words> {
    let vocabulary = "stop restart remove add destroy replace grow launch backup restore data set get del exec help \
                      status logs use ring push list register modify server slave cluster host c0 c1 c0/1 c0-slave0 0 1 \
                      h2 h5 h9 @spare all k=v log_level /d -- - -n -1 -é --no --id --count --to --json --x ( ) , 2,";
    prop::collection::vec(prop::sample::select(split(vocabulary)), 0..6)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn any_input_becomes_valid_commands_or_gets_working_advice(line in any_line()) {
        static CONTEXT: std::sync::LazyLock<Context> = std::sync::LazyLock::new(|| context(true));
        match read(&line, &CONTEXT) {
            Ok(lines) => {
                let is_consent = |word: &String| ["--yes", "--confirm", "--allow"].iter().any(|it| word.starts_with(it));
                prop_assert!(lines.iter().all(|it| is_full_form(it) && !it.iter().any(is_consent)), "{:?}", lines);
            }
            Err(error) => assert_has_command(&line, &error, &CONTEXT),
        }
        assist::hint(&line, &CONTEXT);
        prop_assert_eq!(assist::roles(&line, &CONTEXT).len(), line.len());
    }
}

#[test]
fn a_script_takes_no_description_of_a_pair_for_hosts() {
    let script = Context { is_script: true, ..context(false) };
    assert!(parse_result("add memcached proxy", &script).starts_with("! 'memcached' has a meaning"));
    assert_eq!(parse_result("add host redis", &script), "register host redis");
    assert_eq!(parse_result("register host redis proxy", &script), "register host redis proxy");
}

#[test]
fn an_application_is_known_by_its_name_in_either_layout() {
    let mut prompt = context(false);
    assert!(parse_result("show app shop", &prompt).starts_with("! there is no application shop"));
    for namespace in ["shop", "'{shop}'"] {
        let pair = &mut prompt.inventory.slaves.values_mut().next().unwrap().pairs[0];
        (pair.namespace, pair.protocol) = (split_args(namespace)[0].parse().unwrap(), Protocol::Redis);
        let script = Context { is_script: true, ..prompt.clone() };
        let mut wrong = Vec::new();
        for (line, context, wanted) in [
            ("list apps", &prompt, "show pair --apps"),
            ("list apps", &script, "show pair"),
            ("show shop", &prompt, "show pair --apps --namespace NS"),
            ("show app shop", &script, "show pair --namespace NS"),
            ("use app shop", &prompt, "use cluster c0; use namespace NS"),
            ("status shop", &prompt, "status slave --id 0"),
            ("top shop", &prompt, "top -n c0     (this shows all of c0, the cluster of shop)"),
            ("data shop get cart", &script, "data -n c0 --namespace NS get cart"),
            ("data count --app shop", &script, "data count -n c0 --namespace NS"),
            ("data get shop", &script, "data get shop"),
            (
                "restore shop cart --at 10m",
                &prompt,
                "restore -n c0 --at 10m --into-live --namespace NS --key cart",
            ),
            ("restore cart --at 10m", &prompt, "restore -n c0 --at 10m --into-live --key cart"),
            (
                "restore shop --key cart --at 10m",
                &script,
                "restore -n c0 --key cart --at 10m --into-live --namespace NS",
            ),
            ("restore c1 --at 10m", &prompt, "restore -n c1 --at 10m"),
            ("modify shop --quota 1GiB", &prompt, "modify app shop --quota 1GiB"),
            ("set quota shop 50M", &prompt, "modify app shop --quota 50M"),
            ("rotate password shop", &script, "modify app shop --password"),
            ("app set shop quota 1G", &prompt, "modify app shop --quota 1G"),
            ("app remove shop", &prompt, "unregister app shop"),
            (
                "get cart --app blog",
                &prompt,
                "! there is no application blog → list apps → explain DKC-E0305",
            ),
            ("app list", &prompt, "show pair --apps"),
            ("count shop", &prompt, "data -n c0 --namespace NS count"),
            ("keys shop", &script, "data run keys shop"),
            ("unregister shop", &prompt, "unregister app shop"),
            ("remove app shop", &prompt, "unregister app shop"),
        ] {
            let found = parse_result(line, context);
            wrong.extend((found != wanted.replace("NS", namespace)).then(|| format!("{line}: {found}")));
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
        assert!(!parse_result("set password shop secret", &script).contains("--namespace"));
        for line in [
            "destroy shop",
            "stop shop",
            "app incrby 1",
            "set password shop secret",
            "data set shop some text",
        ] {
            assert!(parse_result(line, &prompt).starts_with("! "), "{line}");
        }
    }
    prompt.inventory.hosts.insert("app".parse().unwrap(), dkc_inventory::model::Host::with_defaults());
    assert_eq!(parse_result("unregister app", &prompt), "unregister host app");
}

#[test]
fn a_noun_does_not_become_a_host() {
    let (prompt, script) = (context(false), Context { is_script: true, ..context(false) });
    for line in ["add app h8", "add admin bob", "add replica h8", "add zone a", "add c0 replica h8"] {
        assert!(parse_result(line, &script).starts_with("! is '"), "{line}");
    }
    assert!(parse_result("add widget h8", &prompt).starts_with("! is 'widget' a host"));
    assert_eq!(parse_result("add widget h8", &script), "register host widget h8");
    assert_eq!(parse_result("add alpha beta gamma", &prompt), "register host alpha beta gamma");
}

#[test]
fn an_unknown_option_may_contain_any_character() {
    let prompt = context(false);
    for verb in ["status", "stop", "backup create"] {
        for option in ["-é", "-école", "-é-stopé", "--é", "--école=é", "-日本語"] {
            let result = parse_result(&format!("{verb} {option}"), &prompt);
            assert!(result.starts_with("! "), "{verb} {option}: {result}");
        }
    }
}

#[test]
fn a_name_that_two_clusters_have_needs_its_cluster() {
    let mut prompt = context(true);
    for (slave, cluster) in prompt.inventory.slaves.values_mut().zip(["c0", "c1"]) {
        slave.cluster = cluster.parse().unwrap();
        (slave.pairs[0].namespace, slave.pairs[0].protocol) = ("{shop}".parse().unwrap(), Protocol::Redis);
    }
    let several = "! shop is an application of several clusters: c0, c1 → use c0 → use c1";
    for line in ["data usage shop", "data shop get cart", "use shop", "status shop", "restore shop --at 10m"]
    {
        let found = parse_result(line, &prompt);
        assert!(found.starts_with(several), "{line}: {found}");
        // An earlier line of a batch may choose the cluster.
        assert!(syntax_error(&split_args(line), &prompt).is_none(), "{line}");
    }
    assert_eq!(parse_result("data get shop -n c1", &prompt), "data get shop -n c1");
    assert_eq!(
        parse_result("restore shop -n c1 --key cart --at 10m", &prompt),
        "restore -n c1 --key cart --at 10m --into-live --namespace '{shop}'"
    );
    prompt.cluster = "c1".parse().ok();
    assert_eq!(parse_result("use shop", &prompt), "use cluster c1; use namespace '{shop}'");
}

#[test]
fn a_host_may_still_be_named_app() {
    let (mut prompt, script) = (context(false), Context { is_script: true, ..context(false) });
    assert!(
        parse_result("register app web", &script).contains("register host app web     (if app is a host)")
    );
    assert_eq!(parse_result("register host app web", &script), "register host app web");
    assert_eq!(parse_result("register app1 app2", &prompt), "register host app1 app2");
    assert!(parse_result("register app shop", &prompt).contains("--on"));
    assert!(parse_result("register app shop --tls", &script).contains("--on"));
    prompt.inventory.hosts.insert("app".parse().unwrap(), dkc_inventory::model::Host::with_defaults());
    assert!(parse_result("modify app --zone a", &prompt).starts_with("modify host "));
    for line in ["modify app c0 --reset old-password", "register app c0 --on app"] {
        assert_eq!([parse_result(line, &prompt), parse_result(line, &script)], [line; 2]);
    }
}

#[test]
fn a_host_may_still_be_named_namespace() {
    let mut prompt = context(false);
    prompt.inventory.hosts.insert("namespace".parse().unwrap(), dkc_inventory::model::Host::with_defaults());
    assert!(parse_result("modify namespace --zone a", &prompt).starts_with("modify host "));
    assert_eq!(parse_result("modify namespace c0 --spread", &prompt), "modify namespace c0 --spread");
}

#[test]
fn a_script_is_told_the_missing_flag_unless_a_cluster_is_named_namespace() {
    let mut script = Context { is_script: true, ..context(false) };
    for line in ["modify namespace shop", "modify namespace shop -n c0", "modify namespace shop --as big"] {
        let result = parse_result(line, &script);
        assert!(result.starts_with("! modify namespace needs <--spread|--one-slot|--abort>"), "{result}");
    }
    // An earlier line of the batch may register the cluster.
    assert!(syntax_error(&split_args("modify namespace --replicas 1"), &script).is_none());
    assert!(syntax_error(&split_args("modify namespace --spread"), &script).is_some());
    let cluster = script.inventory.clusters.values().next().unwrap().clone();
    script.inventory.clusters.insert("namespace".parse().unwrap(), cluster);
    for line in ["modify namespace --replicas 1", "modify namespace prod"] {
        let result = parse_result(line, &script);
        assert!(result.starts_with("modify cluster ") && result.contains("-n namespace"), "{result}");
    }
}

#[test]
fn backup_enable_and_disable_yield_to_clusters_of_those_names() {
    for name in ["enable", "disable"] {
        let mut script = Context { is_script: true, ..context(true) };
        assert!(parse_result(&format!("backup {name} c0"), &script).starts_with(&format!("backup {name} ")));
        let (_, cluster) = script.inventory.clusters.pop_last().unwrap();
        script.inventory.clusters.insert(name.parse().unwrap(), cluster);
        assert!(parse_result(&format!("backup {name} --to /b"), &script).starts_with("backup create "));
    }
}

#[test]
fn a_cluster_named_test_is_still_backed_up() {
    let mut script = Context { is_script: true, ..context(true) };
    assert_eq!(parse_result("backup test", &script), "backup test");
    let (_, cluster) = script.inventory.clusters.pop_last().unwrap();
    script.inventory.clusters.insert("test".parse().unwrap(), cluster);
    for rest in ["", "--yes", "/mnt/b", "--to /mnt/b", "--name nightly", "create nightly"] {
        let [own, other] = ["test", "c0"].map(|name| parse_result(&format!("backup {name} {rest}"), &script));
        assert!(own.starts_with("backup create "), "{rest}: {own}");
        assert_eq!(own, other.replace("c0", "test"));
    }
    assert_eq!(parse_result("backup test -n test", &script), "backup test -n test");
    assert_eq!(parse_result("test backup nightly", &script), "backup test nightly");
}

#[test]
fn a_path_names_a_backup_and_at_the_prompt_also_the_newest_of_a_place() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("one")).unwrap();
    std::fs::write(dir.path().join("one/manifest.json"), "{}").unwrap();
    let place = dir.path().to_str().unwrap();
    let read = |line: &str, is_script| {
        let context = Context { is_script, ..context(false) };
        parse_result(&line.replace("DIR", place), &context).replace(place, "DIR")
    };
    assert_eq!(read("verify backup DIR/one/", true), "backup verify one --from DIR");
    assert_eq!(read("verify backup DIR", false), "backup verify latest --from DIR");
    assert_eq!(read("restore c0 from DIR/one", true), "restore -n c0 --from DIR --backup one");
    assert_eq!(read("restore c0 from DIR", false), "restore -n c0 --from DIR --backup latest");
    assert!(read("restore c0 two from DIR", false).contains("--backup two"));
    assert!(read("restore c0 from DIR", true).starts_with("! restore needs --backup"));
    assert!(read("delete backup DIR", false).starts_with('!'));
}
