//! Runs the console blocks of the tutorial in a playground, with real clients.

use std::io::Read;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use crate::console_blocks::{ALL_RUN, Page, Place, Step, wait_until_all_run};
use crate::support::terminal::Terminal;
use crate::transcripts::Stage;

/// The width of a page of the book.
pub const BOOK_COLUMNS: u16 = 100;
/// The playground's directory as the tutorial shows it.
const DIRECTORY: &str = "/tmp/dkc-play-1000/4f86";
/// The first of the ports that the tutorial names: three servers, the slave, and the next free one.
const FIRST_PORT: u16 = 18_020;
/// The Redis port that the pages name. The test uses the port that its playground prints.
const REDIS_PORT: &str = "6379";

/// A user on one machine, with `dkc` in the path and a second terminal.
struct LocalUser {
    stage: Stage,
    prompt: Option<Terminal>,
    /// Pairs of a text in the page and its actual value in this test.
    names: Vec<(String, String)>,
}

impl LocalUser {
    fn new() -> LocalUser {
        LocalUser { stage: Stage::empty(), prompt: None, names: Vec::new() }
    }

    fn path() -> String {
        let program = Path::new(env!("CARGO_BIN_EXE_dkc"));
        format!(
            "{}:{}",
            program.parent().expect("its directory").display(),
            std::env::var("PATH").unwrap_or_default()
        )
    }

    fn environment(&self) -> [(&'static str, String); 4] {
        [
            ("DKC_INVENTORY", self.stage.inventory().display().to_string()),
            ("XDG_STATE_HOME", self.stage.state().display().to_string()),
            ("NO_COLOR", "1".into()),
            ("LC_ALL", "C.UTF-8".into()),
        ]
    }

    /// Opens the playground and records its ports.
    fn open(&mut self, line: &str) -> String {
        let args = line.split(' ').map(|word| if word == "dkc" { env!("CARGO_BIN_EXE_dkc") } else { word });
        let environment = self.environment();
        let environment: Vec<(&str, &str)> =
            environment.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let mut terminal = Terminal::start_wide(BOOK_COLUMNS, &args.collect::<Vec<_>>(), &environment);
        let seen = terminal.read_until_prompt(|| panic!("nothing is asked"));
        let directory = seen.split("runs in ").nth(1).and_then(|rest| rest.split_whitespace().next());
        let directory = directory.unwrap_or_else(|| panic!("no directory in {seen}")).to_owned();
        let free = TcpListener::bind("127.0.0.1:0")
            .and_then(|listener| listener.local_addr())
            .expect("a port")
            .port();
        let ports = self.ports(&directory).into_iter().chain([free]);
        self.names =
            (FIRST_PORT..).zip(ports).map(|(page, local)| (page.to_string(), local.to_string())).collect();
        let redis = seen.split("redis-cli -p ").nth(1).and_then(|rest| rest.split(')').next());
        let redis = redis.unwrap_or_else(|| panic!("no Redis port in {seen}"));
        self.names.push((REDIS_PORT.into(), redis.to_owned()));
        self.names.push((DIRECTORY.into(), directory));
        self.prompt = Some(terminal);
        seen
    }

    /// Returns the ports of the servers and of the slave, in ascending order.
    fn ports(&self, directory: &str) -> Vec<u16> {
        let inventory = format!("{directory}/inventory");
        let query = ["-c", "show cluster -o jsonl; show pair -o jsonl"];
        let shown =
            self.stage.program().args(["--inventory", &inventory]).args(query).output().expect("it runs");
        let shown = String::from_utf8_lossy(&shown.stdout).into_owned();
        let numbers = shown.split(|c: char| !c.is_ascii_digit()).filter_map(|digits| digits.parse().ok());
        numbers.filter(|port| *port >= FIRST_PORT).collect()
    }

    /// Runs a line in the second terminal.
    fn shell(&self, line: &str) -> String {
        let (mut reader, writer) = std::io::pipe().expect("a pipe");
        let mut command = Command::new("sh");
        command.args(["-c", line]).env("PATH", LocalUser::path()).envs(self.environment());
        command.envs(crate::support::shared::node_environment());
        // Makes redis-cli format its replies as it does on a terminal.
        command.env("FAKETTY", "1");
        command.stdout(writer.try_clone().expect("a copy")).stderr(writer);
        let mut child = command.spawn().expect("sh");
        drop(command);
        let mut seen = String::new();
        reader.read_to_string(&mut seen).expect("text");
        child.wait().expect("it ends");
        seen
    }
}

/// Replaces whole words in one pass, so that a port is never replaced twice or inside an id.
fn translate<'a>(text: &str, names: impl Iterator<Item = (&'a String, &'a String)> + Clone) -> String {
    let (mut translated, mut rest) = (String::new(), text);
    while let Some(next) = rest.chars().next() {
        let is_word = |from: &str| {
            rest.strip_prefix(from).is_some_and(|after| !after.starts_with(char::is_alphanumeric))
                && !translated.ends_with(char::is_alphanumeric)
        };
        let unchanged = &rest[..next.len_utf8()];
        let found = names.clone().find(|(from, _)| is_word(from));
        let (from, to) = found.map_or((unchanged, unchanged), |(from, to)| (from.as_str(), to.as_str()));
        translated.push_str(to);
        rest = &rest[from.len()..];
    }
    translated
}

impl Place for LocalUser {
    fn run(&mut self, step: &Step) -> String {
        let names_port = step.line.contains(&format!("redis-cli -p {REDIS_PORT}"));
        assert!(
            names_port || !step.line.contains("redis-cli"),
            "it could reach another Redis: {}",
            step.line
        );
        let line = translate(&step.line, self.names.iter().map(|(page, local)| (page, local)));
        let mut answers = step.answers().into_iter();
        let mut answer = || answers.next().unwrap_or_else(|| "y".into());
        let seen = match (&mut self.prompt, step.prompt.as_str()) {
            (_, "$ ") if line.starts_with("dkc playground") => self.open(&line),
            (_, "$ ") => self.shell(&line),
            (Some(terminal), _) => terminal.run(&line, &mut answer),
            (None, prompt) => panic!("no prompt {prompt}"),
        };
        translate(&seen, self.names.iter().map(|(page, local)| (local, page)))
    }

    fn prompt(&mut self) -> String {
        self.prompt.as_mut().expect("a prompt").shell_prompt()
    }

    fn run_directive(&mut self, directive: &str) {
        assert_eq!(directive, ALL_RUN, "nothing else happens meanwhile");
        let directory =
            self.names.iter().find(|(page, _)| page == DIRECTORY).expect("a playground").1.clone();
        let inventory = format!("{directory}/inventory");
        wait_until_all_run(|| {
            let shown = self.stage.program().args(["--inventory", &inventory, "status", "--short"]).output();
            String::from_utf8_lossy(&shown.expect("it runs").stdout).into_owned()
        });
    }
}

impl Drop for LocalUser {
    /// If the test fails, this terminates the playground's program, which then removes the playground.
    fn drop(&mut self) {
        if let Some(terminal) = self.prompt.as_mut().filter(|_| std::thread::panicking()) {
            terminal.terminate();
            terminal.ends();
        }
    }
}

#[test]
#[ignore = "needs memcached and Redis"]
fn every_line_of_the_tutorial_works_as_documented() {
    let page = Page::read("docs/src/tutorial.md");
    assert!(page.steps().len() > 15, "only {} lines", page.steps().len());
    page.play(&mut LocalUser::new());
}

#[test]
#[ignore = "needs Redis"]
fn the_playground_reads_a_key_after_a_server_was_killed() {
    let mut local = LocalUser::new();
    let mut run = |line: &str| local.run(&Step { prompt: "$ ".into(), line: line.into(), ..Step::default() });
    run("dkc playground");
    assert_eq!(run("redis-cli -p 6379 set greeting hello"), "OK\n");
    // This ends server 1 and the supervisor that would restart it.
    assert_eq!(run(&format!("cd {DIRECTORY}/data/c0-1/run && kill -9 $(cat dkcd.pid daemon.lock)")), "");
    assert_eq!(run("redis-cli -p 6379 get greeting"), "\"hello\"\n");
    let terminal = local.prompt.as_mut().expect("the session starts a playground");
    let shown = terminal.run("show instance c0/1", || panic!("nothing is asked"));
    assert!(shown.contains("stopped"), "{shown}");
    terminal.line("quit").ends();
}

#[test]
#[ignore = "needs Redis"]
fn a_script_registers_its_own_redis_pair_on_the_port_of_the_playground() {
    let mut local = LocalUser::new();
    let mut run = |prompt: &str, line: &str| {
        local.run(&Step { prompt: prompt.into(), line: line.into(), ..Step::default() })
    };
    run("$ ", "dkc playground");
    let registered = run("(dkc) ", "register pair --id 0 --protocol redis --listen 127.0.0.1:6379");
    assert!(
        registered.contains("removed its Redis pair") && registered.contains("--one-slot"),
        "{registered}"
    );
    run("(dkc) ", "deploy --yes");

    // The new pair spreads its keys. Only an undeclared key is refused, and that error names the remedy.
    let replies = run("$ ", r"printf 'multi\nset a moved\nrename a b\nexec\nget b\n' | redis-cli -p 6379");
    assert!(replies.ends_with("\"moved\"\n"), "{replies}");
    let refusal = run("$ ", r"printf 'eval redis.call(ARGV[1],ARGV[2]) 1 a get b\n' | redis-cli -p 6379");
    assert!(refusal.contains("CROSSSLOT") && refusal.contains("--one-slot"), "{refusal}");
    // An abort for another reason keeps Redis's text.
    let replies = run("$ ", r"printf 'multi\nset a\nexec\n' | redis-cli -p 6379");
    assert!(replies.ends_with("EXECABORT Transaction discarded because of previous errors.\n"), "{replies}");

    // At the prompt, as in a script, an unused name is taken as it is written.
    let register = |name: &str, port: u16| {
        format!("register pair --id 0 --protocol redis --namespace {name} --listen 127.0.0.1:{port}")
    };
    run("(dkc) ", "data set --namespace filled k v");
    run("(dkc) ", &(register("fresh", 6406) + " --one-slot"));
    assert!(run("(dkc) ", "show pair").contains("{fresh}"));
    for (line, expected) in [
        (register("filled", 6401), "spreads its keys"),
        (register("plain", 6405), "spreads its keys"),
        (register("fresh", 6402), "one-slot namespace {fresh}"),
        (register("fresh", 6403) + " --spread", "the Redis pair for {fresh}"),
        (register("fresh", 6404), "both are in use"),
    ] {
        let output = run("(dkc) ", &line);
        assert!(output.contains(expected), "{line}: {output}");
    }
    run("(dkc) ", "quit");
}

/// Splits a page's text at its console blocks, so that prose and blocks alternate.
fn split_at_blocks(text: &str) -> Vec<String> {
    let mut pieces = vec![String::new()];
    let mut is_console = false;
    for line in text.lines() {
        if is_console && line == "```" {
            (is_console, _) = (false, pieces.push(String::new()));
        }
        pieces.last_mut().expect("a piece").push_str(&format!("{line}\n"));
        if line == "```console" {
            (is_console, _) = (true, pieces.push(String::new()));
        }
    }
    pieces
}

#[test]
fn the_japanese_tutorial_has_the_same_console_blocks() {
    const JAPANESE: &str = "docs/ja/src/tutorial.md";
    let english = std::fs::read_to_string("docs/src/tutorial.md").expect("text");
    let japanese = std::fs::read_to_string(JAPANESE).expect("text");
    let (english, mut pieces) = (split_at_blocks(&english), split_at_blocks(&japanese));
    assert_eq!(pieces.len(), english.len(), "as many blocks");
    let blocks = pieces.iter_mut().zip(&english).skip(1).step_by(2);
    blocks.for_each(|(piece, block)| piece.clone_from(block));
    let wanted = pieces.concat();
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(JAPANESE, &wanted).expect("written");
    } else {
        assert!(wanted == japanese, "a console block of {JAPANESE} is not that of the English page");
    }
}
