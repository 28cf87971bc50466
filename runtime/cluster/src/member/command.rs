//! Parses the text commands of the control socket. They are the commands of CHMPX: one line each, and
//! case-insensitive.

use dkc_base::ids::NodeAddress;

/// The maximum number of characters of invalid input that an error message quotes.
const UNKNOWN_SHOWN_MAX_CHARS: usize = 64;

/// A parsed text command of the control socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ControlWord {
    /// Shows the node's release.
    Version,
    /// Shows the state of the node that receives the command.
    SelfStatus,
    /// Shows the state of every member.
    AllStatus,
    /// Does nothing, because nodes report their state as soon as it changes.
    UpdateStatus,
    /// Shows the node's state, all members and the ring map, for diagnosis.
    Dump,
    /// Makes the receiving node join the ring with the next merge.
    ServiceIn,
    /// Makes the member at this address leave the ring with the next merge. As in CHMPX, the address is
    /// required.
    ServiceOut(NodeAddress),
    /// Computes the target placement and starts copying replicas.
    Merge,
    /// Switches to the target placement (COMPMERGE). This cannot be aborted.
    CompleteMerge,
    /// Drops the new replicas and keeps the old placement. This is refused after COMPMERGE.
    AbortMerge,
    /// Pauses automerge in the whole cluster.
    SuspendMerge,
    /// Resumes automerge.
    NoSuspendMerge,
}

/// The reason why a line is not a valid text command. The messages follow CHMPX.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadControlWord {
    /// The command is unknown.
    #[error("Unknown command({0})")]
    Unknown(String),
    /// SERVICEOUT was given without an address.
    #[error(
        "ERROR: SERVICEOUT command must have parameter as server/ctlport.(ex: \"SERVICEOUT servername.fqdn:ctlport\")"
    )]
    NoAddress,
    /// The command has too many parameters, or a malformed one.
    #[error("ERROR: Parameters are wrong. {0}")]
    Parameters(String),
}

impl ControlWord {
    /// Parses one line, without its line ending.
    pub fn parse(line: &str) -> Result<ControlWord, BadControlWord> {
        let mut words = line.split_whitespace();
        let first = words.next().unwrap_or_default();
        let word = match first.to_ascii_uppercase().as_str() {
            "VERSION" => ControlWord::Version,
            "SELFSTATUS" => ControlWord::SelfStatus,
            "ALLSTATUS" => ControlWord::AllStatus,
            "UPDATESTATUS" => ControlWord::UpdateStatus,
            "DUMP" => ControlWord::Dump,
            "SERVICEIN" => ControlWord::ServiceIn,
            "SERVICEOUT" => ControlWord::ServiceOut(address(words.next())?),
            "MERGE" => ControlWord::Merge,
            "COMPMERGE" => ControlWord::CompleteMerge,
            "ABORTMERGE" => ControlWord::AbortMerge,
            "SUSPENDMERGE" => ControlWord::SuspendMerge,
            "NOSUSPENDMERGE" => ControlWord::NoSuspendMerge,
            _ => return Err(BadControlWord::Unknown(printable(first))),
        };
        match words.next() {
            None => Ok(word),
            Some(more) => Err(BadControlWord::Parameters(format!("Nothing may follow: {}", printable(more)))),
        }
    }
}

fn address(word: Option<&str>) -> Result<NodeAddress, BadControlWord> {
    let word = word.ok_or(BadControlWord::NoAddress)?;
    word.parse().map_err(|error: dkc_base::ids::BadWord| BadControlWord::Parameters(error.to_string()))
}

fn printable(word: &str) -> String {
    word.chars().take(UNKNOWN_SHOWN_MAX_CHARS).map(|c| if c.is_control() { '?' } else { c }).collect()
}
