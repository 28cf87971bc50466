//! Holds the two sides of one attempt, and decides which namespaces it may overwrite.

use std::collections::BTreeSet;

use dkc_base::text::count;

use super::interface::{MigrateError, Options, Shell};
use super::source::Source;
use super::state::StateFile;
use super::target::Target;

pub struct Migration<'m> {
    pub options: &'m Options,
    pub shell: &'m dyn Shell,
    pub source: Source,
    pub target: Target<'m>,
    pub state: &'m mut StateFile,
}

impl Migration<'_> {
    /// Returns the databases that move and have keys, and the number of those keys.
    pub fn moving_databases(&mut self) -> Result<(Vec<u64>, u64), MigrateError> {
        let mut databases = self.source.databases()?;
        databases.retain(|database, _| self.options.namespace_of(*database).is_some());
        Ok((databases.keys().copied().collect(), databases.values().sum()))
    }

    /// Returns whether a database moves. If so, it makes sure that its namespace may be overwritten.
    pub fn claim(&mut self, database: u64) -> Result<bool, MigrateError> {
        if self.state.get().claimed.contains(&database) {
            return Ok(true);
        }
        let Some(namespace) = self.options.namespace_of(database) else { return Ok(false) };
        if let keys @ 1.. = self.target.count(database)? {
            self.shell.confirm_loss(&[(namespace, keys)], false)?;
            self.target.empty(database)?;
        }
        self.state.change(|state| state.claimed.extend([database]))?;
        Ok(true)
    }

    /// Claims the first database and all others that have keys now. Returns the number of keys. It asks once
    /// for all of them, and deletes nothing.
    pub fn claim_all(&mut self) -> Result<u64, MigrateError> {
        let (databases, keys) = self.moving_databases()?;
        let mut wanted: BTreeSet<u64> =
            databases.into_iter().chain([self.options.url.database.unwrap_or(0)]).collect();
        let claimed = &self.state.get().claimed;
        let is_resuming = !self.state.is_confirmed && !claimed.is_empty();
        if is_resuming {
            wanted.extend(claimed);
        } else {
            wanted.retain(|database| !claimed.contains(database));
        }
        let mut at_risk = Vec::new();
        for database in &wanted {
            if let keys @ 1.. = self.target.count(*database)? {
                at_risk.push((self.target.namespace(*database), keys));
            }
        }
        if !at_risk.is_empty() {
            self.shell.confirm_loss(&at_risk, is_resuming)?;
        }
        self.state.is_confirmed = true;
        self.state.change(|state| state.claimed.extend(wanted))?;
        Ok(keys)
    }

    /// Describes the data of the source that has not moved.
    pub fn left_out(&mut self) -> Result<Vec<String>, MigrateError> {
        let mut lines = self.target.describe_left_out();
        for (database, keys) in self.source.databases()? {
            if self.options.url.database.is_none() && self.options.namespace_of(database).is_none() {
                lines.push(format!(
                    "{keys} in database {database}: move it separately, with /{database} after the address"
                ));
            }
        }
        if let libraries @ 1.. = self.source.libraries()? {
            let libraries = count(libraries, "function library");
            self.shell.warn(&format!(
                "the source has {libraries}; copy them with FUNCTION DUMP and FUNCTION RESTORE"
            ));
        }
        Ok(lines)
    }
}
