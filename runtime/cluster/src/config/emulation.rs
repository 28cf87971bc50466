//! Defines the kinds of Redis deployment that a pair can pose as.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The name of the master in the configuration that ships with Redis Sentinel.
const MASTER_DEFAULT: &str = "mymaster";
const NAME_MAX_BYTES: usize = 128;

/// The deployment that a Redis pair reports to its clients. Its text form is `cluster` or `sentinel:NAME`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(try_from = "String", into = "String")]
pub enum Emulation {
    /// A Redis Cluster in which the slave serves all slots.
    #[display("cluster")]
    Cluster,
    /// A Sentinel that names the slave as the master of this name.
    #[display("sentinel:{_0}")]
    Sentinel(String),
}

impl FromStr for Emulation {
    type Err = String;

    fn from_str(text: &str) -> Result<Emulation, String> {
        let (kind, name) = text.split_once(':').map_or((text, None), |(kind, name)| (kind, Some(name)));
        let is_name = |name: &str| {
            (1..=NAME_MAX_BYTES).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic())
        };
        match (kind.to_ascii_lowercase().as_str(), name) {
            ("cluster", None) => Ok(Emulation::Cluster),
            ("sentinel", None) => Ok(Emulation::Sentinel(MASTER_DEFAULT.into())),
            ("sentinel", Some(name)) if is_name(name) => Ok(Emulation::Sentinel(name.into())),
            ("sentinel", Some(_)) => {
                Err(format!("the name of a master has 1 to {NAME_MAX_BYTES} ASCII characters and no spaces"))
            }
            _ => Err(format!("expected cluster, sentinel:NAME, or sentinel for the name {MASTER_DEFAULT}")),
        }
    }
}

impl TryFrom<String> for Emulation {
    type Error = String;

    fn try_from(text: String) -> Result<Emulation, String> {
        text.parse()
    }
}

impl From<Emulation> for String {
    fn from(emulation: Emulation) -> String {
        emulation.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_emulation_kind_ignores_case_and_the_master_name_keeps_its_case() {
        let read = |text: &str| text.parse::<Emulation>().map(String::from).ok();
        assert_eq!(read("Cluster").as_deref(), Some("cluster"));
        assert_eq!(read("SENTINEL").as_deref(), Some("sentinel:mymaster"));
        assert_eq!(read("sentinel:Shop:1").as_deref(), Some("sentinel:Shop:1"));
        for bad in ["", "cluster:a", "sentinel:", "sentinel:a b", "standalone"] {
            assert_eq!(read(bad), None, "{bad}");
        }
    }
}
