//! Declares each [`Feature`] in one row. The newest wire version and state format, the line in the catalog
//! and the tablet's marker row all follow from this table.
//!
//! *Invariant:* a row never changes, because its values are stored on disk and compared between releases. A
//! new row goes at the end. It needs a wire version and a state format that no earlier program has.

/// Defines the enum and its columns from the same rows, so that no variant can lack a value.
macro_rules! features {
    ($(
        $(#[$attribute:meta])*
        $name:ident { wire: $wire:expr, state: $state:expr, catalog: $line:expr, marker: $marker:expr },
    )*) => {
        /// A group of write types, in the order in which releases added them. A feature implies all earlier
        /// ones. A write is refused until every server supports its feature. The first use of a feature
        /// raises the format version of the stored state.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Feature {
            $($(#[$attribute])* $name,)*
        }

        impl Feature {
            /// All features, from the oldest to the newest.
            pub const ALL: &[Feature] = &[$(Feature::$name),*];
            /// The feature in the last row.
            pub const NEWEST: Feature = Feature::ALL[Feature::ALL.len() - 1];

            /// Returns the first wire version that supports the feature's writes.
            pub const fn wire_version(self) -> u8 {
                [$($wire),*][self as usize]
            }

            /// Returns the format of a state store whose newest feature is this one.
            pub const fn state_format(self) -> u32 {
                [$($state),*][self as usize]
            }

            /// Returns the line that names the feature in the catalog of a state store.
            pub const fn catalog_line(self) -> Option<&'static str> {
                [$($line),*][self as usize]
            }

            /// Returns the letter of the empty system row that a tablet stores once it has used the feature.
            /// The row travels with Raft snapshots, and earlier releases refuse it. A new feature needs a
            /// marker if it changes a tablet's rows. Most old features are recorded in other system rows.
            pub const fn marker(self) -> Option<u8> {
                [$($marker),*][self as usize]
            }
        }
    };
}

features! {
    /// The writes that every release supports.
    #[default]
    Basic { wire: 1, state: 2, catalog: None, marker: None },
    /// Writes that involve [`Recache`](crate::Recache), and one-slot namespaces.
    Recache { wire: 4, state: 4, catalog: Some("recache"), marker: None },
    /// Scripts, publish/subscribe and streams.
    Scripts { wire: 5, state: 5, catalog: Some("scripts"), marker: None },
    /// Settings namespaces, keyspace notifications, eviction, expiring hash fields, geospatial commands,
    /// HyperLogLogs and `SORT`.
    Settings { wire: 6, state: 6, catalog: Some("settings"), marker: None },
    /// Collections that are stored as trees. No command needs this feature. The leader enables it
    /// automatically.
    Trees { wire: 11, state: 7, catalog: Some("trees"), marker: None },
    /// Large strings that are stored in pages. The leader enables this feature automatically, too.
    PagedStrings { wire: 12, state: 8, catalog: Some("paged-strings"), marker: Some(b'p') },
    /// A cluster that has a standby or is one.
    Standby { wire: 15, state: 9, catalog: Some("standby"), marker: None },
    /// A standby that renames a large key with a [swap](crate::change::Edit::Swap). Only the log and the
    /// staged changes show this feature, so a tablet has no row for it.
    Swaps { wire: 16, state: 10, catalog: Some("swaps"), marker: None },
    /// Transactions across slots, and the rules of Redis 7.4 for stream consumers.
    Transactions { wire: 19, state: 11, catalog: Some("transactions"), marker: Some(b'x') },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn published_features_keep_their_versions_and_stored_names() {
        let published = [
            (Feature::Basic, 1, 2, None, None),
            (Feature::Recache, 4, 4, Some("recache"), None),
            (Feature::Scripts, 5, 5, Some("scripts"), None),
            (Feature::Settings, 6, 6, Some("settings"), None),
            (Feature::Trees, 11, 7, Some("trees"), None),
            (Feature::PagedStrings, 12, 8, Some("paged-strings"), Some(b'p')),
            (Feature::Standby, 15, 9, Some("standby"), None),
            (Feature::Swaps, 16, 10, Some("swaps"), None),
        ];
        let row = |it: Feature| (it, it.wire_version(), it.state_format(), it.catalog_line(), it.marker());
        assert_eq!(Vec::from_iter(Feature::ALL[..published.len()].iter().copied().map(row)), published);
    }

    #[test]
    fn every_feature_raises_the_wire_version_and_the_state_format() {
        for (older, newer) in Feature::ALL.iter().zip(&Feature::ALL[1..]) {
            assert!(older.wire_version() < newer.wire_version(), "{newer:?}");
            assert!(older.state_format() < newer.state_format(), "{newer:?}");
        }
    }
}
