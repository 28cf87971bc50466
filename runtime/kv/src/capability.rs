//! Declares each [`Capability`] in one row. The newest wire version and state format, the line in the catalog
//! and the tablet's marker row all follow from this table.
//!
//! *Invariant:* a row never changes, because its values are stored on disk and compared between releases. A
//! new row goes at the end. It needs a wire version and a state format that no earlier program has.

/// Defines the enum and its columns from the same rows, so that no variant can lack a value.
macro_rules! capabilities {
    ($(
        $(#[$attribute:meta])*
        $name:ident { wire: $wire:expr, state: $state:expr, catalog: $line:expr, marker: $marker:expr },
    )*) => {
        /// A group of write types or a way of storing data, in the order in which releases added them. A
        /// capability implies all earlier ones. It is not used until every server supports it, and its first
        /// use raises the format version of the stored state.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Capability {
            $($(#[$attribute])* $name,)*
        }

        impl Capability {
            /// All capabilities, from the oldest to the newest.
            pub const ALL: &[Capability] = &[$(Capability::$name),*];
            /// The capability in the last row.
            pub const NEWEST: Capability = Capability::ALL[Capability::ALL.len() - 1];

            /// Returns the first wire version that supports the capability's writes.
            pub const fn wire_version(self) -> u8 {
                [$($wire),*][self as usize]
            }

            /// Returns the format of a state store whose newest capability is this one.
            pub const fn state_format(self) -> u32 {
                [$($state),*][self as usize]
            }

            /// Returns the line that names the capability in the catalog of a state store.
            pub const fn catalog_line(self) -> Option<&'static str> {
                [$($line),*][self as usize]
            }

            /// Returns the letter of the empty system row that a tablet stores once it has used the
            /// capability. The row travels with Raft snapshots, and earlier releases refuse it. A new
            /// capability needs a marker if it changes a tablet's rows. Most old capabilities are recorded in
            /// other system rows.
            pub const fn marker(self) -> Option<u8> {
                [$($marker),*][self as usize]
            }
        }
    };
}

capabilities! {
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
    /// Collections that are stored as trees. No command needs this capability. The leader enables it
    /// automatically.
    Trees { wire: 11, state: 7, catalog: Some("trees"), marker: None },
    /// Large strings that are stored in pages. The leader enables this capability automatically, too.
    PagedStrings { wire: 12, state: 8, catalog: Some("paged-strings"), marker: Some(b'p') },
    /// A cluster that has a standby or is one.
    Standby { wire: 15, state: 9, catalog: Some("standby"), marker: None },
    /// A standby that renames a large key with a [swap](crate::change::Edit::Swap). Only the log and the
    /// staged changes show this capability, so a tablet has no row for it.
    Swaps { wire: 16, state: 10, catalog: Some("swaps"), marker: None },
    /// Transactions across slots, and the rules of Redis 7.4 for stream consumers.
    Transactions { wire: 19, state: 11, catalog: Some("transactions"), marker: Some(b'x') },
    /// Fields and members as large as values, large replies that sessions keep for retries, and the
    /// [terms](crate::operation::terms) of transactions. No action needs this capability.
    /// The leader starts it with an entry of its own.
    LargeElements { wire: 20, state: 12, catalog: Some("large-elements"), marker: Some(b'l') },
    /// `XACKDEL`, `XDELEX` and `DELEX`, the log entry that sets a tablet's clock back, and Redis's order of
    /// aggregation in `ZUNIONSTORE` and `ZINTERSTORE`. Transactions also wait for an imminent flush, a write
    /// that changes nothing keeps its key's version, and renewing a huge string's expiry gives it pages. A
    /// script may return the largest value twice.
    ConditionalDeletes { wire: 21, state: 13, catalog: Some("conditional-deletes"), marker: Some(b'd') },
}

impl Capability {
    /// The capability that every server has. A leader's first entry starts it, so the earlier ones matter
    /// only for the replay of old logs.
    pub const BASELINE: Capability = Capability::ConditionalDeletes;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn published_capabilities_keep_their_versions_and_stored_names() {
        let published = [
            (Capability::Basic, 1, 2, None, None),
            (Capability::Recache, 4, 4, Some("recache"), None),
            (Capability::Scripts, 5, 5, Some("scripts"), None),
            (Capability::Settings, 6, 6, Some("settings"), None),
            (Capability::Trees, 11, 7, Some("trees"), None),
            (Capability::PagedStrings, 12, 8, Some("paged-strings"), Some(b'p')),
            (Capability::Standby, 15, 9, Some("standby"), None),
            (Capability::Swaps, 16, 10, Some("swaps"), None),
            (Capability::Transactions, 19, 11, Some("transactions"), Some(b'x')),
            (Capability::LargeElements, 20, 12, Some("large-elements"), Some(b'l')),
            (Capability::ConditionalDeletes, 21, 13, Some("conditional-deletes"), Some(b'd')),
        ];
        let row =
            |&it: &Capability| (it, it.wire_version(), it.state_format(), it.catalog_line(), it.marker());
        assert_eq!(Vec::from_iter(Capability::ALL.iter().take(published.len()).map(row)), published);
    }

    #[test]
    fn every_capability_raises_the_wire_version_and_the_state_format() {
        for (older, newer) in Capability::ALL.iter().zip(&Capability::ALL[1..]) {
            assert!(older.wire_version() < newer.wire_version(), "{newer:?}");
            assert!(older.state_format() < newer.state_format(), "{newer:?}");
        }
    }
}
