//! Describes the wire and disk format versions that a program supports. An upgrade compares them before it
//! changes anything.
//!
//! *Invariant:* a program embeds its versions as text in its executable (see [`ProgramVersions::told_by`]).
//! They can therefore be read without running it, even if it was built for another architecture.
//!
//! Comparing release numbers instead would need a table of each release's capabilities.

use std::fmt;

use dkc_kv::Capability;
use serde::{Deserialize, Serialize};

use crate::config::Vocabulary;
use crate::meta::META_STATE_NEWEST;
use crate::wire::{WIRE_VERSION, WIRE_VERSION_OLDEST};

/// The format of the Raft log's segments.
pub const LOG_FORMAT: u32 = 1;
/// The oldest format of the state store that this program can open.
pub const STATE_FORMAT_OLDEST: u32 = 1;
/// The state format that stores collections as trees.
pub const STATE_FORMAT_TREES: u32 = Capability::Trees.state_format();
/// The state format of a standby that has followed the rename of a large key. A server also has it while one
/// of its replicas has lost rows.
pub const STATE_FORMAT_SWAPS: u32 = Capability::Swaps.state_format();
/// The newest format of the state store.
pub const STATE_FORMAT_NEWEST: u32 = Capability::NEWEST.state_format();

/// The text that precedes the JSON of [`ProgramVersions`] in an executable, reversed. If it were not
/// reversed, a search in the executable would find this constant too.
const REVERSED_PREFIX: &[u8] = b" :snoisrev-margorp-ckd";
/// The maximum length of the JSON of `ProgramVersions` that is embedded in an executable.
const EMBEDDED_MAX_BYTES: usize = 1024;

/// An inclusive range of supported versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "[u32; 2]", into = "[u32; 2]")]
pub struct VersionRange {
    /// The oldest supported version.
    pub oldest: u32,
    /// The newest supported version. It is used unless a peer or the stored data requires an older one.
    pub newest: u32,
}

impl VersionRange {
    /// Creates the range from `oldest` to `newest`, inclusive.
    pub const fn new(oldest: u32, newest: u32) -> VersionRange {
        VersionRange { oldest, newest }
    }

    /// Returns whether the version is supported.
    pub fn contains(self, version: u32) -> bool {
        (self.oldest..=self.newest).contains(&version)
    }

    /// Returns the newest version that both ranges contain, if any.
    pub fn common(self, other: VersionRange) -> Option<u32> {
        let newest = self.newest.min(other.newest);
        (newest >= self.oldest.max(other.oldest)).then_some(newest)
    }
}

impl From<[u32; 2]> for VersionRange {
    fn from([oldest, newest]: [u32; 2]) -> VersionRange {
        VersionRange { oldest, newest }
    }
}

impl From<VersionRange> for [u32; 2] {
    fn from(range: VersionRange) -> [u32; 2] {
        [range.oldest, range.newest]
    }
}

impl fmt::Display for VersionRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.oldest == self.newest {
            write!(f, "{}", self.newest)
        } else {
            write!(f, "{} to {}", self.oldest, self.newest)
        }
    }
}

/// The release of a program and the format versions that it supports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramVersions {
    /// The release as `dkc --version` prints it, for display only.
    pub release: String,
    /// The versions of the protocol between nodes.
    pub wire: VersionRange,
    /// The formats of the state store.
    pub state: VersionRange,
    /// The formats of the Raft log.
    pub log: VersionRange,
    /// The formats of the meta group's state.
    pub meta: VersionRange,
    /// The configuration fields that the program can read.
    #[serde(default = "unreported_vocabulary")]
    pub vocabulary: Vocabulary,
}

fn unreported_vocabulary() -> Vocabulary {
    Vocabulary::UNREPORTED
}

/// The format versions that a server's data directory currently uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskFormats {
    /// The format of the state store.
    pub state: u32,
    /// The format of the Raft log.
    pub log: u32,
    /// The format of the meta group's state.
    pub meta: u32,
}

impl ProgramVersions {
    /// Returns the versions of the program that this crate is built into.
    pub fn own(release: &str) -> ProgramVersions {
        ProgramVersions {
            release: release.to_owned(),
            wire: VersionRange::new(WIRE_VERSION_OLDEST.into(), WIRE_VERSION.into()),
            state: VersionRange::new(STATE_FORMAT_OLDEST, STATE_FORMAT_NEWEST),
            log: VersionRange::new(LOG_FORMAT, LOG_FORMAT),
            meta: VersionRange::new(1, META_STATE_NEWEST.into()),
            vocabulary: Vocabulary::NEWEST,
        }
    }

    /// Returns the versions to assume for a dkc executable that is too old to embed them.
    pub fn first() -> ProgramVersions {
        let only = VersionRange::new(1, 1);
        ProgramVersions {
            release: "the first release".into(),
            wire: only,
            state: only,
            log: only,
            meta: only,
            vocabulary: Vocabulary::UNREPORTED,
        }
    }

    /// Returns the reason why this program cannot open a directory with these formats, or `None` if it can.
    pub fn cannot_read(&self, disk: &DiskFormats) -> Option<String> {
        self.describe_unreadable(disk, "has")
    }

    /// Like [`Self::cannot_read`], if only the newest formats that the directory may have are known.
    pub fn might_not_read(&self, newest: &DiskFormats) -> Option<String> {
        self.describe_unreadable(newest, "may have")
    }

    fn describe_unreadable(&self, disk: &DiskFormats, verb: &str) -> Option<String> {
        let kinds = [
            ("state", self.state, disk.state),
            ("Raft log", self.log, disk.log),
            ("meta state", self.meta, disk.meta),
        ];
        let unreadable = kinds.into_iter().find(|(_, reads, found)| !reads.contains(*found));
        unreadable.map(|(subject, reads, found)| {
            format!("the {subject} on disk {verb} format {found}, and {} reads {reads}", self.release)
        })
    }

    /// Returns the reason why nodes of the two programs cannot communicate, or `None` if they can.
    pub fn cannot_speak_with(&self, other: &ProgramVersions) -> Option<String> {
        let none = self.wire.common(other.wire).is_none();
        none.then(|| {
            format!(
                "{} speaks wire version {}, and {} speaks {}",
                self.release, self.wire, other.release, other.wire
            )
        })
    }

    /// Extracts the versions that are embedded in an executable. Returns `None` if there are none, as in the
    /// oldest dkc executables or in another program.
    pub fn told_by(program: &[u8]) -> Option<ProgramVersions> {
        let mark: Vec<u8> = REVERSED_PREFIX.iter().rev().copied().collect();
        memchr::memmem::find_iter(program, &mark).find_map(|at| {
            let embedded = &program[at + mark.len()..];
            let end = embedded.iter().take(EMBEDDED_MAX_BYTES).position(|byte| *byte == b'}')?;
            serde_json::from_slice(&embedded[..=end]).ok()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn program_with(json: &str) -> Vec<u8> {
        let mark: Vec<u8> = REVERSED_PREFIX.iter().rev().copied().collect();
        [b"\x7fELF..", &mark[..], b"not JSON", &mark, json.as_bytes(), b"\0more"].concat()
    }

    #[test]
    fn the_versions_of_a_program_are_found_in_its_binary() {
        let own = ProgramVersions::own("0.9.0");
        let json = serde_json::to_string(&own).unwrap();
        assert_eq!(ProgramVersions::told_by(&program_with(&json)), Some(own));
        let [wire, state, meta] = [18, 10, 10].map(|newest| VersionRange::new(1, newest));
        let fixed =
            ProgramVersions { wire, state, meta, vocabulary: Vocabulary(8), ..ProgramVersions::own("0.9.0") };
        assert_eq!(
            serde_json::to_string(&fixed).unwrap(),
            r#"{"release":"0.9.0","wire":[1,18],"state":[1,10],"log":[1,1],"meta":[1,10],"vocabulary":8}"#
        );
        for silent in [
            &b""[..],
            b"#!/bin/sh\n",
            REVERSED_PREFIX,
            &program_with("{}"),
            &program_with("{\"release\":\"1\""),
        ] {
            assert_eq!(ProgramVersions::told_by(silent), None);
        }
    }

    /// The numbers are those of the newest published program. A later feature must not reuse them.
    #[test]
    fn published_versions_stay_supported_and_get_no_new_features() {
        let own = ProgramVersions::own("0.9.0");
        assert!(own.wire.contains(21), "{own:?}");
        for (range, published) in [(own.state, 13), (own.log, 1), (own.meta, 10)] {
            assert!(range.contains(1) && range.contains(published), "{own:?}");
        }
        assert!(own.vocabulary.0 >= 10, "{own:?}");
        for capability in Capability::ALL.iter().filter(|it| **it > Capability::ConditionalDeletes) {
            assert!(capability.wire_version() > 21, "{capability:?}");
        }
    }

    #[test]
    fn two_programs_negotiate_the_newest_common_version() {
        let check = |one: [u32; 2], other: [u32; 2], want| {
            let (one, other) = (VersionRange::from(one), VersionRange::from(other));
            assert_eq!((one.common(other), other.common(one)), (want, want));
        };
        check([1, 1], [1, 1], Some(1));
        check([1, 2], [1, 1], Some(1));
        check([1, 2], [2, 3], Some(2));
        check([2, 3], [2, 3], Some(3));
        check([1, 1], [2, 3], None);
    }

    #[test]
    fn a_directory_that_is_too_new_or_too_old_is_refused_with_its_format() {
        let program = ProgramVersions::own("0.9.0");
        let check = |state, log, meta, want: Option<&str>| {
            let found = program.cannot_read(&DiskFormats { state, log, meta });
            assert_eq!(found.as_deref(), want);
        };
        check(1, 1, 1, None);
        check(4, 1, 4, None);
        let (state, meta) = (STATE_FORMAT_NEWEST, u32::from(META_STATE_NEWEST));
        let refusal = |subject, found, newest| {
            format!("the {subject} on disk has format {found}, and 0.9.0 reads 1 to {newest}")
        };
        check(state + 1, 1, 1, Some(&refusal("state", state + 1, state)));
        check(0, 1, 1, Some(&refusal("state", 0, state)));
        check(2, 2, 1, Some("the Raft log on disk has format 2, and 0.9.0 reads 1"));
        check(2, 1, meta + 1, Some(&refusal("meta state", meta + 1, meta)));
    }
}
