//! Checks that the host has what new pairs need, before a slave starts or reloads with them.

use dkc_cluster::config::Pair;
use dkc_net::own_certificate::OwnCertificate;

use crate::socket_access;

/// Fails if a wanted pair's certificate or group cannot be used. The pairs `in_use` are not checked, so that
/// their problems block no other change.
pub fn check_new_pairs(wanted: &[Pair], in_use: &[Pair]) -> Result<(), String> {
    for pair in wanted {
        let before = in_use.iter().find(|other| other.listen == pair.listen);
        let is_new = |same: fn(&Pair, &Pair) -> bool| before.is_none_or(|before| !same(before, pair));
        let of_pair = |reason: String| format!("pair {}: {reason}", pair.listen);
        if let Some(files) =
            pair.certificate.as_deref().filter(|_| is_new(|a, b| a.certificate == b.certificate))
        {
            OwnCertificate::check(files).map_err(of_pair)?;
        }
        if is_new(|a, b| a.socket_access == b.socket_access) {
            socket_access::usable_group(pair).map_err(|error| of_pair(error.to_string()))?;
        }
    }
    Ok(())
}
