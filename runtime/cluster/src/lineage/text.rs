//! Stores a lineage as a small text file with a checksum. The file is always replaced as a whole.

use std::fmt::Write as _;

use xxhash_rust::xxh3::xxh3_64;

use super::{Lineage, LogEnd, RunMark, ServerRun};

/// The format version of the lineage file. It is the only version that can be read.
pub const FORMAT_VERSION: u32 = 1;
const HEADER_PREFIX: &str = "dkcd lineage";

/// An error in parsing a lineage file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadLineage {
    /// The file is damaged or is not a lineage file.
    #[error("it is damaged: {0}")]
    Damaged(&'static str),
    /// The format version is unknown, probably because a later release wrote the file.
    #[error("it has format version {found}; this program knows {FORMAT_VERSION}")]
    Version {
        /// The version that the file states.
        found: String,
    },
}

impl Lineage {
    /// Returns the content of the lineage file.
    pub fn render(&self) -> String {
        let mut text = format!("{HEADER_PREFIX} {FORMAT_VERSION}\n");
        for ServerRun { number, id, begins } in &self.runs {
            // Writing into a string cannot fail.
            let _ = writeln!(text, "run {number} {id:016x} begins {}", begins.0);
        }
        for (node, RunMark { number, id, end }) in &self.others {
            let _ = writeln!(text, "node {node} run {number} {id:016x} end {}", end.0);
        }
        let checksum = xxh3_64(text.as_bytes());
        format!("{text}checksum {checksum:016x}\n")
    }

    /// Parses the content of a lineage file and verifies its checksum.
    pub fn parse(text: &str) -> Result<Lineage, BadLineage> {
        let first = text.lines().next().unwrap_or_default();
        let version =
            first.strip_prefix(HEADER_PREFIX).ok_or(BadLineage::Damaged("it has an invalid header"))?;
        if version.trim() != FORMAT_VERSION.to_string() {
            return Err(BadLineage::Version { found: version.trim().chars().take(20).collect() });
        }
        let (body, checksum) = text.rsplit_once("checksum ").ok_or(BadLineage::Damaged("it has no end"))?;
        if format!("{:016x}\n", xxh3_64(body.as_bytes())) != checksum {
            return Err(BadLineage::Damaged("its checksum does not match"));
        }
        parse_lines(body).ok_or(BadLineage::Damaged("it has a line that this program does not understand"))
    }
}

fn parse_lines(body: &str) -> Option<Lineage> {
    let mut lineage = Lineage::default();
    let id = |word: &str| u64::from_str_radix(word, 16).ok();
    for line in body.lines().skip(1) {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["run", number, run, "begins", begins] => {
                let (number, begins) = (number.parse().ok()?, LogEnd(begins.parse().ok()?));
                lineage.runs.push(ServerRun { number, id: id(run)?, begins });
            }
            ["node", node, "run", number, run, "end", end] => {
                let (number, end) = (number.parse().ok()?, LogEnd(end.parse().ok()?));
                lineage.others.insert(node.parse().ok()?, RunMark { number, id: id(run)?, end });
            }
            _ => return None,
        }
    }
    Some(lineage)
}
