//! Defines the values of the parameter `hold_formats`, which keeps a cluster's data readable for an earlier
//! release.

mod migrate;

use migrate::HOLDS;

/// The disk formats that a release can read. While they are held, servers start no newer format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FormatHold {
    release: &'static str,
    state_newest: u32,
    meta_newest: u32,
}

impl FormatHold {
    /// The name of the parameter.
    pub const PARAMETER: &'static str = "hold_formats";
    /// The hold of the previous release.
    pub const PREVIOUS: FormatHold = HOLDS[3];
    /// The value of the parameter that holds nothing.
    pub(super) const OFF: &'static str = "off";
    /// All values of the parameter.
    pub(super) const WORDS: &'static [&'static str] =
        &[FormatHold::OFF, HOLDS[0].release, HOLDS[1].release, HOLDS[2].release, HOLDS[3].release];

    pub(super) fn named(release: &str) -> Option<FormatHold> {
        HOLDS.into_iter().find(|hold| hold.release == release)
    }

    /// Returns the hold that keeps the data readable for a program with these newest formats.
    pub fn within(state_newest: u32, meta_newest: u32) -> Option<FormatHold> {
        Some(FormatHold::PREVIOUS)
            .filter(|hold| hold.state_newest <= state_newest && hold.meta_newest <= meta_newest)
    }

    /// Returns whether this program can keep the hold. Its leaders start state format 13 in any case.
    pub fn is_possible(self) -> bool {
        self.allows_state(dkc_kv::Capability::BASELINE.state_format())
    }

    /// Returns the release whose formats are held, which is the value of the parameter.
    pub fn release(self) -> &'static str {
        self.release
    }

    /// Returns whether servers may start this format of the state store.
    pub fn allows_state(self, format: u32) -> bool {
        format <= self.state_newest
    }

    /// Returns whether servers may start this format of the meta group's state.
    pub fn allows_meta(self, format: u32) -> bool {
        format <= self.meta_newest
    }

    /// Returns the error for a command that needs a newer format.
    pub fn refusal(self) -> String {
        format!(
            "this would prevent a rollback to {}, whose disk formats are held; to end the hold, run \
             `upgrade CLUSTER --finish`",
            self.release
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_allows_only_the_formats_of_its_release() {
        let release = |state, meta| FormatHold::within(state, meta).map(FormatHold::release);
        assert_eq!([release(12, 10), release(13, 10), release(14, 11)], [None, Some("0.5.0"), Some("0.5.0")]);
        let hold = FormatHold::PREVIOUS;
        assert_eq!((FormatHold::named("0.5.0"), FormatHold::named("off")), (Some(hold), None));
        assert!(hold.allows_state(13) && !hold.allows_state(14));
        assert!(hold.allows_meta(10) && !hold.allows_meta(11));
        assert_eq!(HOLDS.map(FormatHold::is_possible), [false, false, false, true]);
        assert_eq!(FormatHold::WORDS.len(), HOLDS.len() + 1);
    }
}
