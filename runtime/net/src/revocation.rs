//! Writes and reads the refusal of a revoked slave, which travels as text.

use dkc_base::ids::SlaveId;
use dkc_cluster::wire::Refusal;

const REVOKED_PREFIX: &str = "the identity of slave ";
const REVOKED_BY: &str = " was revoked by ";

/// Builds the refusal for a slave whose identity was revoked. Slaves recognise it by its text, so the text
/// must stay the same as in earlier releases.
pub fn revocation(slave: SlaveId, revoked_by: &str) -> Refusal {
    Refusal::Other(format!("{REVOKED_PREFIX}{slave}{REVOKED_BY}{revoked_by}"))
}

/// Returns true if the refusal is permanent because this node's identity was revoked.
pub(crate) fn is_revocation(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::Other(why) if why.starts_with(REVOKED_PREFIX) && why.contains(REVOKED_BY))
}
