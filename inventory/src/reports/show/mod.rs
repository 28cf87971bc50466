//! Implements the `show` and `list` commands. `show` returns table rows and documents, which are printed as
//! JSON or as YAML in the PAXOS shell's format. `list` returns only names.
//!
//! A filter with an unknown name is refused. A filter that matches nothing gives an empty result.

mod cluster;
mod config;
mod host;
mod slave;

pub use cluster::{ClusterFilter, list_clusters, show_clusters};
pub use config::{check_config, list_configs};
pub use host::{HostFilter, list_hosts, show_hosts};
pub use slave::{PairFilter, SlaveFilter, list_pairs, list_slaves, show_pairs, show_slaves};

use crate::wording::document::Document;

/// The result of `show`.
#[derive(Debug, Clone, PartialEq)]
pub struct ShowOutput {
    /// One document per matching entry, for YAML and JSON output.
    pub documents: Vec<Document>,
    /// Column titles of `rows`.
    pub header: Vec<&'static str>,
    /// The table rows. Each has as many cells as `header`.
    pub rows: Vec<Vec<String>>,
}

impl ShowOutput {
    /// Formats the documents as a YAML stream.
    pub fn text(&self) -> String {
        self.documents.iter().map(Document::shown).collect()
    }

    fn new(header: &[&'static str]) -> ShowOutput {
        ShowOutput { documents: Vec::new(), header: header.to_vec(), rows: Vec::new() }
    }

    fn push(&mut self, fields: Vec<(String, Document)>, row: Vec<String>) {
        self.documents.push(Document::Map(fields));
        self.rows.push(row);
    }
}

/// Builds one field of a document.
fn field(name: &str, value: impl Into<Document>) -> (String, Document) {
    (name.to_owned(), value.into())
}

fn flow_list(items: &[String]) -> Document {
    Document::Flow(items.iter().map(|word| Document::Text(word.clone())).collect())
}
