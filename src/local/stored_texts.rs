//! Writes and reads the facts that journals and manifests store as text. The texts cannot change,
//! because old files must stay readable.

use dkc_archive::Manifest;
use dkc_base::ids::TabletId;

/// The end of a command that `autoscale` has run, in the audit log and in journals.
const AUTOSCALED: &str = " (autoscale)";
/// The start of a manifest's line about a tablet whose prepared parts could not be applied.
const UNRESOLVED: &str = "committed transactions may lack their writes to tablet";

/// Marks a command as one that `autoscale` has run.
pub(crate) fn autoscaled(command: &str) -> String {
    format!("{command}{AUTOSCALED}")
}

pub(crate) fn is_autoscaled(command: &str) -> bool {
    command.ends_with(AUTOSCALED)
}

/// Records that a recovery could not apply the prepared parts of a tablet.
pub(crate) fn note_unresolved(manifest: &mut Manifest, tablet: TabletId) {
    manifest.recovered.push(format!("{UNRESOLVED} {tablet}, which could not apply them"));
}

/// Returns the lines that [`note_unresolved`] has added.
pub(crate) fn unresolved_notes(manifest: Manifest) -> Vec<String> {
    manifest.recovered.into_iter().filter(|line| line.starts_with(UNRESOLVED)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_of_autoscale_keeps_its_mark() {
        assert_eq!(autoscaled("grow -n c0 h4"), "grow -n c0 h4 (autoscale)");
        assert!(is_autoscaled("grow -n c0 h4 (autoscale)") && !is_autoscaled("grow -n autoscale h4"));
    }
}
