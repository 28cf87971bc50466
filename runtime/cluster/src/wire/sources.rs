//! Avoids sending the source of a Lua script repeatedly on one connection. After the first time, requests
//! name the script by its digest and have an empty source.
//!
//! Both ends keep a dictionary and update it by the same rule, in the order of the frames. Each transmitted
//! source is added, and a full dictionary is emptied first. The sender therefore always knows which sources
//! the receiver has. No request is retried because of a cache miss, so requests keep their order.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dkc_kv::operation::{Act, Script};
use dkc_kv::{Command, Write};

/// The capacity of one dictionary.
pub const DICTIONARY_MAX_BYTES: usize = 2 * 1024 * 1024;
/// The overhead that is counted for each script, in addition to its source and digest.
const ENTRY_BYTES: usize = 128;
/// The SHA-1 of the only script whose source really is empty.
const DIGEST_OF_EMPTY_SCRIPT: &str = "da39a3ee5e6b4b0d3255bfef95601890afd80709";

/// A request refers to a source that the receiver does not have. The two dictionaries have diverged, so the
/// connection must be closed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a request names a script whose source was not sent on this connection")]
pub struct UnknownSource;

/// The sources that one connection has carried, by digest.
#[derive(Debug, Default)]
pub struct Dictionary {
    sources: BTreeMap<Bytes, Bytes>,
    bytes: usize,
}

/// Returns the first call of each distinct script in a command. If a transaction calls a script again, that
/// call never carries the source.
fn first_call_of_each_script(command: &mut Command) -> impl Iterator<Item = &mut Script> {
    let operations = match command {
        Command::Write(Write::Operations(operations)) => &mut operations.all[..],
        _ => &mut [],
    };
    let mut seen = BTreeSet::new();
    operations.iter_mut().filter_map(move |operation| match &mut operation.act {
        Act::Script(script) if seen.insert(script.digest.clone()) => Some(&mut **script),
        _ => None,
    })
}

impl Dictionary {
    /// Prepares a command for sending: removes the sources that the receiver has.
    pub fn strip(&mut self, command: &mut Command) {
        for script in first_call_of_each_script(command) {
            // Compare the source too, so that a different script with the same digest is sent in full.
            if self.sources.get(&script.digest) == Some(&script.source) {
                script.source = Bytes::new();
            } else {
                self.add(script);
            }
        }
    }

    /// Puts the sources back into a command that was received.
    pub fn restore(&mut self, command: &mut Command) -> Result<(), UnknownSource> {
        for script in first_call_of_each_script(command) {
            if !script.source.is_empty() {
                self.add(script);
            } else if script.digest != DIGEST_OF_EMPTY_SCRIPT {
                script.source = self.sources.get(&script.digest).ok_or(UnknownSource)?.clone();
            }
        }
        Ok(())
    }

    fn add(&mut self, script: &Script) {
        let bytes = ENTRY_BYTES + script.digest.len() + script.source.len();
        if script.source.is_empty() || bytes > DICTIONARY_MAX_BYTES {
            return;
        }
        if self.bytes + bytes > DICTIONARY_MAX_BYTES {
            *self = Dictionary::default();
        }
        self.bytes += bytes;
        // Copies, because a slice would keep a whole network buffer alive.
        self.sources.insert(Bytes::copy_from_slice(&script.digest), Bytes::copy_from_slice(&script.source));
    }
}

#[cfg(test)]
mod tests {
    use dkc_kv::{Key, Operation, Operations};
    use proptest::prelude::*;

    use super::*;

    /// Builds a transaction from script digests and sources, as a slave does.
    fn transaction(scripts: &[(&str, &Bytes)]) -> Command {
        let mut seen = BTreeSet::new();
        let call = |&(digest, source): &(&str, &Bytes)| {
            let source = if seen.insert(digest.to_owned()) { source.clone() } else { Bytes::new() };
            let script = Script { digest: digest.to_owned().into(), source, ..Script::default() };
            Operation { key: Bytes::new(), act: Act::Script(Box::new(script)) }
        };
        let key = Key { namespace: Default::default(), bytes: Bytes::new() };
        let all = scripts.iter().map(call).collect();
        Command::Write(Write::Operations(Box::new(Operations { key, watched: Some(Vec::new()), all })))
    }

    #[test]
    fn a_source_that_was_never_sent_is_an_error() {
        let mut command = transaction(&[("a", &Bytes::new())]);
        assert_eq!(Dictionary::default().restore(&mut command), Err(UnknownSource));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn every_command_arrives_whole_and_the_dictionary_stays_bounded(
            commands in proptest::collection::vec(proptest::collection::vec(0..7_usize, 1..4), 1..30),
        ) {
            let third = DICTIONARY_MAX_BYTES / 3;
            let scripts = [
                (DIGEST_OF_EMPTY_SCRIPT, 0),
                ("small", 10),
                ("collides", 20),
                ("collides", third),
                ("large", third + 1),
                ("larger", third + 2),
                ("too large", DICTIONARY_MAX_BYTES),
            ]
            .map(|(digest, bytes)| (digest, Bytes::from(vec![0; bytes])));
            let (mut sender, mut receiver) = (Dictionary::default(), Dictionary::default());
            for calls in commands {
                let calls: Vec<_> = calls.iter().map(|&at| (scripts[at].0, &scripts[at].1)).collect();
                let mut command = transaction(&calls);
                sender.strip(&mut command);
                prop_assert_eq!(receiver.restore(&mut command), Ok(()));
                prop_assert!(command == transaction(&calls));
                prop_assert!(receiver.sources.values().map(Bytes::len).sum::<usize>() <= DICTIONARY_MAX_BYTES);
            }
        }
    }
}
