//! Keeps the public items of earlier releases that live code no longer uses.

use bytes::Bytes;
use dkc_kv::kind::WriteKind;
use dkc_kv::{Feature, Key, Write};

use crate::{Layout, Tablet};

/// Returns [`Write::load_table`].
pub fn write_of_table(key: Key, table: Bytes) -> Write {
    Write::load_table(key, table)
}

/// Returns the table that a write loads, if any.
pub fn table_of_write(write: &Write) -> Option<&Bytes> {
    if let WriteKind::LoadTable { table, .. } = write.kind() { Some(table) } else { None }
}

/// Returns the row that records that the tablet has used a feature.
pub fn feature_row(feature: Feature) -> Option<(Vec<u8>, Option<Bytes>)> {
    crate::rows::capability_row(feature.capability())
}

#[doc(hidden)]
impl Layout {
    #[deprecated = "use `capability`"]
    pub fn feature(self) -> Feature {
        self.capability().feature()
    }
}

#[doc(hidden)]
impl Tablet {
    #[deprecated = "use `capability`"]
    pub fn feature(&self) -> Feature {
        self.capability().feature()
    }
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

    #[test]
    #[expect(deprecated)]
    fn features_are_reported_as_before() {
        assert_eq!(Layout::PagedStrings.feature(), Feature::PagedStrings);
        let values = [Feature::Recache, Feature::Scripts, Feature::Trees].map(|it| feature_row(it)?.1);
        assert_eq!(values, [None, Some(Bytes::new()), Some(Bytes::from_static(&[1]))]);
    }
}
