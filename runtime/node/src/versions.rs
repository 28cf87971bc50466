//! Reports the wire and disk format versions that this executable supports, and its digest. The versions are
//! embedded in the executable as text.

use std::path::Path;

use dkc_cluster::config::Vocabulary;
use dkc_cluster::control::RunningProgram;
use dkc_cluster::meta::META_STATE_NEWEST;
use dkc_cluster::versions::{
    DiskFormats, LOG_FORMAT, ProgramVersions, STATE_FORMAT_NEWEST, STATE_FORMAT_OLDEST,
};
use dkc_cluster::wire::{WIRE_VERSION, WIRE_VERSION_OLDEST};

/// The embedded versions. `ProgramVersions::told_by` finds this text in the executable without running it, so
/// that also works for another architecture.
#[used]
static EMBEDDED: [u8; EMBEDDED_MAX_BYTES] = fill_template(
    concat!(
        "dkc-program-versions: ",
        r#"{"release":""#,
        env!("CARGO_PKG_VERSION"),
        r#"","wire":[%,%],"state":[%,%],"log":[%,%],"meta":[1,%],"vocabulary":%}"#
    ),
    &[
        WIRE_VERSION_OLDEST as u32,
        WIRE_VERSION as u32,
        STATE_FORMAT_OLDEST,
        STATE_FORMAT_NEWEST,
        LOG_FORMAT,
        LOG_FORMAT,
        META_STATE_NEWEST as u32,
        Vocabulary::NEWEST.0,
    ],
);
/// The space for the embedded text. A longer text does not compile.
const EMBEDDED_MAX_BYTES: usize = 192;
/// Hex digits in the name of a deployed program's directory.
const DIGEST_DIGITS: usize = 16;

/// Replaces each `%` with the next number, and pads the text with zero bytes. Unlike `format!`, it runs at
/// compile time.
const fn fill_template(template: &str, numbers: &[u32]) -> [u8; EMBEDDED_MAX_BYTES] {
    let (mut text, mut length, mut used) = ([0; EMBEDDED_MAX_BYTES], 0, 0);
    let mut rest = template.as_bytes();
    while let [byte, later @ ..] = rest {
        if *byte == b'%' {
            let mut place = 10_u32.pow(numbers[used].ilog10());
            while place > 0 {
                text[length] = b'0' + (numbers[used] / place % 10) as u8;
                (length, place) = (length + 1, place / 10);
            }
            used += 1;
        } else {
            text[length] = *byte;
            length += 1;
        }
        rest = later;
    }
    text
}

/// Returns the versions that are embedded in this executable.
pub fn own() -> ProgramVersions {
    let embedded = std::hint::black_box(&EMBEDDED);
    ProgramVersions::told_by(embedded).unwrap_or_else(|| ProgramVersions::own(env!("CARGO_PKG_VERSION")))
}

/// Describes the running executable for the status report. `disk` lists the formats of a server's data.
pub fn running(disk: Option<DiskFormats>) -> RunningProgram {
    let path = std::env::current_exe().ok();
    RunningProgram { digest: path.as_deref().and_then(digest_of_path), versions: own(), disk }
}

/// Extracts the digest from the path of a deployed executable, such as `/root/bin/<digest>/dkc`.
fn digest_of_path(path: &Path) -> Option<String> {
    let folder = path.parent()?.file_name()?.to_str()?;
    let is_digest = folder.len() == DIGEST_DIGITS && folder.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_digest.then(|| folder.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_embedded_version_string_matches_the_code() {
        assert_eq!(
            ProgramVersions::told_by(&EMBEDDED),
            Some(ProgramVersions::own(env!("CARGO_PKG_VERSION")))
        );
        let file = std::fs::read(std::env::current_exe().unwrap()).unwrap();
        assert_eq!(ProgramVersions::told_by(&file), Some(own()), "it is in the file");
    }

    #[test]
    fn the_digest_of_a_deployed_program_is_read_from_its_path() {
        let check = |path: &str, want: Option<&str>| {
            assert_eq!(digest_of_path(Path::new(path)).as_deref(), want, "{path}");
        };
        check("/var/lib/dkc/bin/0123456789abcdef/dkc", Some("0123456789abcdef"));
        check("/var/lib/dkc/bin/0123456789abcdef/dkc (deleted)", Some("0123456789abcdef"));
        check("/usr/bin/dkc", None);
        check("/home/target-debug-xyz/dkc", None);
    }
}
