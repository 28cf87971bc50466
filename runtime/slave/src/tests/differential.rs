//! Sends random commands over a few keys to a slave and to the real memcached, and compares the replies byte
//! for byte. It omits only deliberate differences (`dkc_memcache` lists them) and time-dependent replies.

use std::process::{Child, Command};

use super::*;

const COMMANDS: usize = 50_000;

/// Returns the number of commands for each seed.
pub(super) fn commands() -> usize {
    std::env::var("DIFFERENTIAL_COMMANDS").map_or(COMMANDS, |count| count.parse().expect("a number"))
}

/// The maximum number of commands in one pipeline.
const PIPELINE_MAX: u64 = 60;
/// The number of recent pipelines that are shown with a difference, because an earlier write may have caused
/// it.
const HISTORY_LENGTH: usize = 12;
const SEEDS: [u64; 2] = [1, 2];

pub(super) struct Memcached {
    process: Child,
    pub listen: String,
}

impl Memcached {
    pub(crate) fn start() -> Memcached {
        // Starts memcached without the LRU maintainer thread, which briefly holds references to the items
        // that it moves.
        Memcached::start_with(&["-t", "1", "-m", "64", "-o", "no_modern"])
    }

    pub(crate) fn start_with(options: &[&str]) -> Memcached {
        let address = free_address().to_string();
        let (host, port) = address.rsplit_once(':').unwrap();
        let args = ["-u", "nobody", "-U", "0", "-l", host, "-p", port];
        let process = Command::new("memcached").args(args).args(options).spawn();
        let process = process.expect("memcached is installed");
        Memcached { process, listen: address }
    }

    pub(crate) async fn connect(&self) -> TcpStream {
        let until = Instant::now() + LIMIT;
        loop {
            match TcpStream::connect(&self.listen).await {
                Ok(stream) => return stream,
                Err(error) => assert!(Instant::now() < until, "memcached does not listen: {error}"),
            }
            tokio::task::yield_now().await;
        }
    }
}

impl Drop for Memcached {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Knuth's random number generator. A seed produces the same commands on every machine.
pub(super) struct Random(pub u64);

impl Random {
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }

    pub(crate) fn pick<'a>(&mut self, args: &[&'a str]) -> &'a str {
        args[self.below(args.len() as u64) as usize]
    }

    fn key(&mut self) -> &'static str {
        self.pick(&["a", "b", "c", "d", "n", "m"])
    }

    fn value(&mut self) -> &'static str {
        // From 2^63 on, memcached looks for a minus sign in the arbitrary memory after the value.
        self.pick(&["", "x", "0", "5", "10", "99", "-3", " 7", "12 ", "007", "abc", "12345"])
    }

    fn number(&mut self) -> &'static str {
        self.pick(&["0", "1", "1", "2", "5", "10", "100", "10000000000000000", "-1", "x", "+2"])
    }

    fn version(&mut self, sent: usize) -> u64 {
        1 + self.below(4.max(sent as u64))
    }

    /// Returns an expiry time, which is usually never or far in the future.
    fn exptime(&mut self) -> &'static str {
        self.pick(&["0", "0", "0", "1000", "100000", "-1", "x"])
    }

    fn command(&mut self, sent: usize) -> String {
        let key = self.key();
        let noreply = self.pick(&["", "", "", " noreply"]);
        match self.below(17) {
            16 => self.use_of("u"),
            0 | 1 => {
                let verb = self.pick(&["set", "set", "add", "replace", "append", "prepend"]);
                let (value, exptime) = (self.value(), self.exptime().replace('x', "0"));
                let flags = self.below(9);
                format!("{verb} {key} {flags} {exptime} {}{noreply}\r\n{value}\r\n", value.len())
            }
            2 => {
                let (value, version) = (self.value(), self.version(sent));
                format!("cas {key} 3 0 {} {version}{noreply}\r\n{value}\r\n", value.len())
            }
            3 | 4 => format!("{} {key} {} {}\r\n", self.pick(&["get", "gets"]), self.key(), self.key()),
            5 => format!("{} {} {key} {}\r\n", self.pick(&["gat", "gats"]), self.exptime(), self.key()),
            6 | 7 => format!("{} {key} {}{noreply}\r\n", self.pick(&["incr", "decr"]), self.number()),
            8 => format!("touch {key} {}{noreply}\r\n", self.exptime()),
            9 => format!("delete {key}{}{noreply}\r\n", self.pick(&["", "", " 0", " x"])),
            10 | 11 => {
                let all =
                    ["v", "f", "c", "s", "k", "q", "O12", "u", "T1000", "P1", "N9000", "R5000", "R5000"];
                let flags = self.flags(&all);
                // memcached evaluates `R` against the TTL at that point. Put it last, so that it sees the TTL
                // from `T`.
                let recache = if flags.contains(" R5000") { " R5000" } else { "" };
                format!("mg {key}{}{recache}\r\n", flags.replace(" R5000", ""))
            }
            12 | 13 => {
                let value = self.value();
                let mode = self.pick(&["", "", " ME", " MR", " MA", " MP", " MS", " MX", " M"]);
                let compare = match self.below(4) {
                    0 => format!(" C{}", self.version(sent)),
                    _ => String::new(),
                };
                let flags = self.flags(&["c", "k", "q", "O7", "F9", "T0", "T1000", "I", "b"]);
                format!("ms {key} {}{mode}{compare}{flags}\r\n{value}\r\n", value.len())
            }
            14 => format!("md {key}{}\r\n", self.flags(&["k", "q", "O3", "C1", "T2000", "I", "I", "x"])),
            _ => {
                let mode = self.pick(&["", " MI", " MD", " M+", " M-", " MQ"]);
                // Omit `T`, because memcached loses it when the number gets longer.
                let flags = self.flags(&["v", "c", "k", "q", "O5", "N0", "J13", "D3", "C2"]);
                // memcached ignores the quiet flag when it creates the record.
                let flags = if flags.contains('N') { flags.replace(" q", "") } else { flags };
                format!("ma {key}{mode}{flags}\r\n")
            }
        }
    }

    /// Returns a command that tests whether a record has been accessed. The key is never incremented, because
    /// a record that memcached increments in place stays marked as accessed.
    fn use_of(&mut self, key: &str) -> String {
        match self.below(4) {
            0 => format!("{} {key} 0 0 1\r\nx\r\n", self.pick(&["set", "add", "replace", "append"])),
            1 => {
                let verb = self.pick(&["get", "gets", "gat 0", "touch", "delete"]);
                format!("{verb} {key}{}\r\n", if verb == "touch" { " 0" } else { "" })
            }
            _ => format!("mg {key} h{}\r\n", self.flags(&["v", "k", "q", "u", "t", "T0"])),
        }
    }

    /// Returns a random subset of these flags, in random order.
    fn flags(&mut self, all: &[&str]) -> String {
        let mut left: Vec<&str> = all.to_vec();
        let mut flags = String::new();
        for _ in 0..self.below(4) {
            let at = self.below(left.len() as u64) as usize;
            flags += " ";
            flags += left.remove(at);
        }
        flags
    }
}

/// Returns all replies up to the reply to `mn`.
pub(super) async fn answers(stream: &mut (impl AsyncReadExt + AsyncWriteExt + Unpin), sent: &str) -> String {
    stream.write_all(sent.as_bytes()).await.unwrap();
    let mut got = Vec::new();
    let reading = async {
        while !got.ends_with(b"MN\r\n") {
            assert!(stream.read_buf(&mut got).await.unwrap() > 0, "closed after {sent:?}");
        }
    };
    tokio::time::timeout(LIMIT, reading).await.expect("answers in time");
    String::from_utf8_lossy(&got).into_owned()
}

/// Returns the first line of the reply.
pub(super) async fn line(stream: &mut (impl AsyncReadExt + AsyncWriteExt + Unpin), sent: &str) -> String {
    stream.write_all(sent.as_bytes()).await.unwrap();
    let mut line = String::new();
    let reading = async {
        while !line.ends_with('\n') {
            line.push(stream.read_u8().await.unwrap() as char);
        }
    };
    tokio::time::timeout(LIMIT, reading).await.unwrap_or_else(|_| panic!("no answer to {sent:?}"));
    line
}

/// Returns the first line of `one` that differs from `other`, and the line before it.
fn first_difference<'a>(one: &'a str, other: &str) -> Vec<&'a str> {
    let same = one.lines().zip(other.lines()).take_while(|(one, other)| one == other).count();
    one.lines().skip(same.saturating_sub(1)).take(2).collect()
}

#[tokio::test]
#[ignore = "needs memcached"]
async fn random_commands_are_answered_as_memcached_answers_them() {
    for seed in SEEDS {
        let store = Store::at_time_of_day();
        let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
        // Use one tablet, so that it assigns versions in the same sequence as memcached.
        let slave = TestSlave::start(Cluster::start(1, 1, script).await, 10_000).await;
        let memcached = Memcached::start();
        let (mut ours, mut theirs) = (slave.connect().await, memcached.connect().await);
        let mut recent = std::collections::VecDeque::new();
        let (mut random, mut sent, mut next) = (Random(seed), 0, String::new());
        while sent < commands() {
            let (mut pipeline, mut count) = (std::mem::take(&mut next), 1 + random.below(PIPELINE_MAX));
            while count > 0 && next.is_empty() {
                let command = random.command(sent);
                sent += 1;
                count -= 1;
                // memcached updates a counter in place only if no earlier reply still refers to the value,
                // which rules out a counter that follows a get.
                let counts = ["incr ", "decr ", "ma "].iter().any(|verb| command.starts_with(verb));
                // The slave sends the follow-up writes of these commands after the batch's other writes, so
                // they get later versions than in memcached.
                let is_last =
                    command.starts_with("mg ") && [" N", " R"].iter().any(|flag| command.contains(flag));
                if counts && !pipeline.is_empty() {
                    next = command
                } else {
                    pipeline += &command
                }
                if is_last {
                    break;
                }
            }
            pipeline += "mn\r\n";
            recent.push_back(pipeline.clone());
            if recent.len() > HISTORY_LENGTH {
                recent.pop_front();
            }
            let want = answers(&mut theirs, &pipeline).await;
            let got = answers(&mut ours, &pipeline).await;
            assert!(
                got == want,
                "seed {seed} after {sent}: answered {:?}, memcached {:?}, to {pipeline:?}\nours {got:?}\n\
                 memcached {want:?}\nbefore: {recent:#?}",
                first_difference(&got, &want),
                first_difference(&want, &got),
            );
        }
    }
}

/// The source of the expected first line of a command's reply.
enum ExpectedReply {
    /// The reply of a default installation of memcached.
    Installed,
    /// The reply of a memcached with this feature switched off. A default installation replies differently.
    SwitchedOff,
    /// A reply that is specific to dkc.
    Dkc(&'static str),
}

/// Commands to run in an empty namespace. The cases other than `Installed` are also documented in
/// `docs/src/compatibility.md`.
const ADMINISTRATION: &[(&str, ExpectedReply)] = &[
    ("stats detail", ExpectedReply::Installed),
    ("stats detail dump", ExpectedReply::Installed),
    ("stats detail on", ExpectedReply::Installed),
    ("stats detail off", ExpectedReply::Installed),
    ("stats cachedump", ExpectedReply::Installed),
    ("stats cachedump 1 0", ExpectedReply::Installed),
    ("stats cachedump 64 0", ExpectedReply::Installed),
    ("stats items", ExpectedReply::Installed),
    ("stats slabs", ExpectedReply::Installed),
    ("stats sizes", ExpectedReply::Installed),
    ("stats extstore", ExpectedReply::Installed),
    ("stats reset", ExpectedReply::Installed),
    ("stats conns", ExpectedReply::Dkc("END")),
    ("cache_memlimit", ExpectedReply::Installed),
    ("cache_memlimit 1", ExpectedReply::Installed),
    ("cache_memlimit 64", ExpectedReply::SwitchedOff),
    // This must run before the crawler is enabled below.
    ("lru_crawler crawl all", ExpectedReply::SwitchedOff),
    ("lru_crawler metadump all", ExpectedReply::Installed),
    ("lru_crawler metadump hash", ExpectedReply::Installed),
    ("lru_crawler metadump 1", ExpectedReply::Installed),
    ("lru_crawler metadump 99", ExpectedReply::Installed),
    ("lru_crawler metadump x", ExpectedReply::Installed),
    ("lru_crawler enable", ExpectedReply::Installed),
    ("lru_crawler crawl", ExpectedReply::Installed),
    ("lru_crawler sleep 100", ExpectedReply::Dkc("CLIENT_ERROR lru crawler disabled")),
    ("lru_crawler tocrawl 100", ExpectedReply::Dkc("CLIENT_ERROR lru crawler disabled")),
    ("lru_crawler disable", ExpectedReply::Installed),
    ("lru mode", ExpectedReply::Installed),
    ("lru mode flat", ExpectedReply::SwitchedOff),
    ("lru mode segmented", ExpectedReply::SwitchedOff),
    ("lru temp_ttl 60", ExpectedReply::SwitchedOff),
    ("lru tune 10 25 0.1 2.0", ExpectedReply::Dkc("ERROR")),
    ("slabs reassign", ExpectedReply::Installed),
    ("slabs reassign 1 2", ExpectedReply::SwitchedOff),
    ("slabs automove 0", ExpectedReply::Installed),
    ("slabs automove 1", ExpectedReply::Installed),
    ("slabs automove 3", ExpectedReply::Installed),
    ("slabs automove x", ExpectedReply::Installed),
    ("slabs automove ratio 0.8", ExpectedReply::Installed),
    ("verbosity", ExpectedReply::Installed),
    ("verbosity 1", ExpectedReply::Installed),
    ("watch", ExpectedReply::SwitchedOff),
    ("watch fetchers", ExpectedReply::SwitchedOff),
    ("refresh_certs", ExpectedReply::Installed),
    ("shutdown", ExpectedReply::Installed),
    ("shutdown graceful", ExpectedReply::Installed),
];

/// Returns the first line of memcached's reply. It retries while memcached is still crawling its keys for the
/// previous command.
async fn first_line(memcached: &Memcached, word: &str) -> String {
    let task = async {
        loop {
            let line = line(&mut memcached.connect().await, &format!("{word}\r\n")).await;
            if !line.starts_with("BUSY") {
                return line.trim_end().to_owned();
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(LIMIT, task).await.unwrap_or_else(|_| panic!("{word} is never taken"))
}

#[tokio::test]
#[ignore = "needs memcached"]
async fn admin_commands_are_answered_as_memcached_answers_them() {
    let slave = TestSlave::with_store().await;
    let mut stream = slave.connect().await;
    let installed = Memcached::start_with(&[]);
    let switched_off = Memcached::start_with(&["-L", "-W", "-o", "no_modern"]);
    for (word, expected) in ADMINISTRATION {
        let ours = answers(&mut stream, &format!("{word}\r\nmn\r\n")).await;
        let ours = ours.lines().next().unwrap_or_default().to_owned();
        let theirs = first_line(&installed, word).await;
        let bare = first_line(&switched_off, word).await;
        match expected {
            ExpectedReply::Installed => assert_eq!(ours, theirs, "{word}"),
            ExpectedReply::SwitchedOff => {
                assert!(ours == bare && ours != theirs, "{word}: {ours}, {bare}, {theirs}")
            }
            ExpectedReply::Dkc(want) => {
                assert!(ours == *want && ours != bare && ours != theirs, "{word}: {ours}")
            }
        }
    }
}

/// Stores of oversized values, with `@` standing for the length. Text commands that depend on the key's old
/// value leave that value in place.
const TOO_LARGE: [&str; 13] = [
    "set k 0 0 @",
    "set k 0 0 @ noreply",
    "add k 0 0 @",
    "replace k 0 0 @",
    "append k 0 0 @",
    "prepend k 0 0 @",
    "cas k 0 0 @ 99",
    "ms k @",
    "ms k @ q O1",
    "ms aw== @ b MA",
    "ms k @ ME",
    "ms k @ C99",
    "ms k @ MZ",
];

#[tokio::test]
#[ignore = "needs memcached"]
async fn a_value_that_is_refused_as_too_large_removes_the_old_one_where_memcached_does() {
    let (slave, memcached) = (TestSlave::with_store().await, Memcached::start());
    let (mut ours, mut theirs) = (slave.connect().await, memcached.connect().await);
    let value = "x".repeat(2 << 20);
    let mut removed = 0;
    for line in TOO_LARGE {
        let line = line.replace('@', &value.len().to_string());
        let sent = format!("set k 0 0 3\r\nold\r\n{line}\r\n{value}\r\nget k\r\nmn\r\n");
        let (got, want) = (answers(&mut ours, &sent).await, answers(&mut theirs, &sent).await);
        assert_eq!(got, want, "{line}");
        removed += usize::from(!want.contains("old"));
    }
    assert_eq!(removed, 7);
}
