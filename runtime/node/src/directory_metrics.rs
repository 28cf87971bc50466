//! Provides the metrics that come from a node's directory: the expiry of its certificates, the size of its
//! disk, and the time of the last backup.

use std::io;
use std::path::Path;

use dkc_cluster::config::paths;
use dkc_cluster::metrics;
use dkc_net::certificates::{Certificates, chain_until_s};
use dkc_platform::durable_file;

use crate::prometheus::Text;

/// Adds the expiry times of the node's certificate, its issuer and the authority. A slave has no issuer.
pub fn write_certificates(text: &mut Text, directory: &Path, certificates: &Certificates) {
    let in_file = |name| chain_until_s(&std::fs::read_to_string(directory.join(name)).ok()?);
    let all = [
        ("node", certificates.status().map(|status| status.until_s)),
        ("issuer", in_file(paths::TLS_ISSUER)),
        ("authority", in_file(paths::TLS_CA)),
    ];
    for (name, until_s) in all {
        if let Some(until_s) = until_s {
            text.sample(
                &metrics::CERTIFICATE_EXPIRY,
                &format!("{{certificate=\"{name}\"}}"),
                until_s.max(0) as u64,
            );
        }
    }
}

/// Returns the size of the file system that holds the node's data.
pub fn disk_size_bytes(directory: &Path) -> Option<u64> {
    // A slave has no such directory.
    Some(directory.join(paths::DATA_DIR))
        .filter(|data| data.exists())
        .and_then(|data| dkc_platform::host::disk_bytes(&data))
}

/// Returns the time of the last complete backup, or 0 if none is recorded.
pub fn last_backup_ms(directory: &Path) -> u64 {
    let text = std::fs::read_to_string(directory.join(paths::LAST_BACKUP)).unwrap_or_default();
    text.trim().parse().unwrap_or(0)
}

/// Records the time of a complete backup. This blocks.
pub fn record_backup(directory: &Path, taken_at_ms: u64) -> io::Result<()> {
    durable_file::replace(&directory.join(paths::LAST_BACKUP), format!("{taken_at_ms}\n").as_bytes(), 0o640)
}
