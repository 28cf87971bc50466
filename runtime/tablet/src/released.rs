//! Keeps the public items of earlier releases that live code no longer uses.

use bytes::Bytes;
use dkc_kv::kind::WriteKind;
use dkc_kv::{Key, Write};

/// Returns [`Write::load_table`].
pub fn write_of_table(key: Key, table: Bytes) -> Write {
    Write::load_table(key, table)
}

/// Returns the table that a write loads, if any.
pub fn table_of_write(write: &Write) -> Option<&Bytes> {
    if let WriteKind::LoadTable { table, .. } = write.kind() { Some(table) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_survives_its_write() {
        let key = Key { namespace: Default::default(), bytes: "k".into() };
        assert_eq!(table_of_write(&write_of_table(key.clone(), "rows".into())).unwrap(), "rows");
        assert_eq!(table_of_write(&Write::Delete { key, version: None }), None);
    }
}
