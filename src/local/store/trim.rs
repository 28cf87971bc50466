//! Limits the size of an inventory directory that no operator reads, such as a backup node's.

use std::fs;

use dkc_base::ordering::Order;

use super::{Store, audit};

const JOURNALS_MAX: usize = 20;
const AUDIT_MAX_BYTES: u64 = 1 << 20;

impl Store {
    /// Deletes old journals, even unfinished ones, and an audit log that has grown large. Failures are
    /// ignored, because the next call tries again.
    pub(crate) fn trim_history(&self) {
        let entries = fs::read_dir(self.journal_dir()).into_iter().flatten().flatten();
        let mut journals: Vec<_> = entries
            .filter_map(|entry| Some((entry.metadata().ok()?.modified().ok()?, entry.path())))
            .collect();
        journals.order();
        let mut unwanted: Vec<_> =
            journals.into_iter().rev().skip(JOURNALS_MAX).map(|(_, path)| path).collect();
        let log = self.dir.join(audit::AUDIT_FILE);
        if log.metadata().is_ok_and(|file| file.len() > AUDIT_MAX_BYTES) {
            unwanted.extend([self.dir.join(audit::HEAD_FILE), log]);
        }
        for path in unwanted {
            let _ = fs::remove_file(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trimming_limits_the_journals_and_the_audit_log() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::at(directory.path().into());
        fs::create_dir(store.journal_dir()).unwrap();
        for number in 0..30 {
            fs::write(store.journal_dir().join(format!("op-{number}.jsonl")), "").unwrap();
        }
        let log = store.dir().join(audit::AUDIT_FILE);
        for (bytes, stays) in [(AUDIT_MAX_BYTES, true), (AUDIT_MAX_BYTES + 1, false)] {
            fs::File::create(&log).unwrap().set_len(bytes).unwrap();
            store.trim_history();
            assert_eq!(
                (log.exists(), fs::read_dir(store.journal_dir()).unwrap().count()),
                (stays, JOURNALS_MAX)
            );
        }
    }
}
