//! Defines the state that links the requests of a guarded import. The client carries it from each reply to
//! the next request, so the server keeps nothing in between.

use dkc_base::ids::Namespace;
use serde::{Deserialize, Serialize};

use super::{Blob, ControlRequest, ExportedContent, ExportedRecord};

/// The collection that an import has written last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportGuard {
    /// The key, without its namespace.
    pub key: Blob,
    /// The key's version after the previous write, if it is known.
    pub version: Option<u64>,
    /// The earliest expiry time of the key and of its fields so far.
    pub expires_at_ms: Option<u64>,
}

impl ControlRequest {
    /// Builds an `ImportGuarded`. Strings need no guard, so they go as an `Import`, which parses faster.
    pub fn guarded_import(
        namespace: Namespace,
        records: Vec<ExportedRecord>,
        keeps_existing: bool,
        guard: Option<ImportGuard>,
    ) -> ControlRequest {
        if records.iter().all(|record| matches!(record.content, ExportedContent::String(_))) {
            ControlRequest::Import { namespace, records, keeps_existing }
        } else {
            ControlRequest::ImportGuarded { namespace, records, keeps_existing, guard }
        }
    }
}
