//! Accepts `COPY` with a `DB` option that names the selected database. The parser refuses the option, because
//! only the connection knows that database.

use bytes::Bytes;

use super::Resp;

impl Resp {
    /// Returns the words of such a `COPY` without the option, or `None` for any other command.
    pub(super) fn copy_within_database(&self, args: &[Bytes]) -> Option<Vec<Bytes>> {
        let (command, options) = args.split_at_checked(3)?;
        if !command[0].eq_ignore_ascii_case(b"copy") || self.transaction.has_select() {
            return None;
        }
        let at = options.iter().position(|word| word.eq_ignore_ascii_case(b"db"))?;
        let selected = self.database.to_string();
        (*options.get(at + 1)? == selected).then(|| [command, &options[..at], &options[at + 2..]].concat())
    }
}
