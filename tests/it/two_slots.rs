//! Checks the replies and effects of writes with two keys, in one slot and across tablets. The daemon's
//! cluster tests include this file too.

use dkc_base::ids::Namespace;
use dkc_cluster::ring::{SLOTS, slot_of};

/// The tag of all targets.
const NEAR: &str = "{q}";
/// Each row has the command that creates the source, and the write.
const WRITES: [(&str, &str); 4] = [
    ("RPUSH", "LMOVE FROM INTO LEFT LEFT"),
    ("SET", "RENAME FROM INTO"),
    ("SADD", "SUNIONSTORE INTO FROM"),
    ("SET", r#"EVAL "redis.call([[set]], KEYS[2], 1) return redis.call([[del]], KEYS[1])" 2 FROM INTO"#),
];

/// Sends inline commands on a new connection, and returns all replies.
type Exchange<'a> = &'a dyn Fn(&str) -> String;

/// The tags of the sources: the targets' own tag, and one in the other half of the ring.
pub struct Sources([String; 2]);

impl Sources {
    pub fn create(namespace: &Namespace, exchange: Exchange<'_>) -> Sources {
        let half = |tag: &str| u32::from(slot_of(namespace, tag.as_bytes()).0) / (SLOTS / 2);
        let far = (0..).map(|number| format!("{{{number}}}")).find(|tag| half(tag) != half(NEAR));
        let tags = [NEAR.to_owned(), far.expect("a tag")];
        for tag in &tags {
            for (row, (create, _)) in WRITES.iter().enumerate() {
                exchange(&format!("{create} {tag}from{row} v\r\nQUIT\r\n"));
            }
        }
        Sources(tags)
    }

    /// Checks how the replies across tablets start, and that an error changes nothing. Except for
    /// `CROSSSLOT`, each reply must be the same as in one slot.
    pub fn check(&self, exchange: Exchange<'_>, starts: [&str; 4]) {
        for (row, ((_, write), start)) in WRITES.iter().zip(starts).enumerate() {
            let [near, far] = self.0.each_ref().map(|tag| {
                let (from, into) = (format!("{tag}from{row}"), format!("{NEAR}{tag}into{row}"));
                let write = write.replace("FROM", &from).replace("INTO", &into) + "\r\nQUIT\r\n";
                // If a leader stalls, the refusal of the slave's retry leaves the outcome unknown.
                let reply = (0..10).map(|_| exchange(&write)).find(|reply| !reply.starts_with("-UNKNOWN"));
                let reply = reply.expect("a definite reply");
                let keys = exchange(&format!("EXISTS {into}\r\nEXISTS {from}\r\nQUIT\r\n"));
                let want = if reply.starts_with('-') { ":0\r\n:1\r\n" } else { ":1\r\n" };
                assert!(keys.starts_with(want), "{write}: {reply:?}, then {keys:?}");
                // The error lacks the script's position unless the first key's tablet is full.
                reply
                    .split_once(" script: ")
                    .map_or(reply.clone(), |(error, _)| format!("{error}\r\n+OK\r\n"))
            });
            assert!(far.starts_with(start), "{write}: {far:?}, and in one slot {near:?}");
            assert_eq!(near == far, start != "-CROSSSLOT", "{write}: {far:?}, and in one slot {near:?}");
        }
    }
}
