//! Describes the builds of the program that can be deployed: the running one, and those for other
//! architectures. A build such as `dkc-aarch64` is either next to `dkc` or, in packages, in `../lib/dkc`.

use std::path::{Path, PathBuf};

use dkc_cluster::versions::ProgramVersions;
use dkc_inventory::planning;
use serde_json::json;

use super::HostError;
use super::program::{ARCHITECTURES, OWN_EXE_PATH, Program};

/// Describes the shell's own executable, and the builds for other architectures that accompany it.
pub fn own() -> Result<planning::Program, HostError> {
    let path = std::env::current_exe().ok();
    let has_others =
        |path: &PathBuf| ARCHITECTURES.iter().any(|(_, name)| candidate_files(path, name).count() > 0);
    if let Some(path) = path.filter(has_others) {
        let own = Program::own()?;
        return Ok(planning::Program { others: beside(&path, own), ..planned(own, None) });
    }
    let describe = || Ok(planned(Program::own()?, None));
    if cfg!(debug_assertions) { cached_description(Path::new(OWN_EXE_PATH), describe) } else { describe() }
}

/// Returns the description of a program from the file `PROGRAM.description`. If the file is from another
/// build, calls `describe` and updates it. If there is no such file, only calls `describe`.
///
/// The gate creates the file, because reading the large debug build in every command slows the tests.
fn cached_description(
    program: &Path,
    describe: impl FnOnce() -> Result<planning::Program, HostError>,
) -> Result<planning::Program, HostError> {
    let read = || {
        let path = program.canonicalize().ok()?.with_added_extension("description");
        let text = std::fs::read_to_string(&path).ok()?;
        let metadata = program.metadata().ok()?;
        Some((path, text, (metadata.len(), metadata.modified().ok()?)))
    };
    let Some((path, text, build)) = read() else { return describe() };
    // A file that another process has not finished is not valid JSON.
    if let Ok((described, digest, bytes, architecture, glibc)) = serde_json::from_str(&text)
        && build == described
    {
        return Ok(planning::Program { digest, bytes, architecture, glibc, ..planning::Program::default() });
    }
    let described = describe()?;
    // If the file is read-only, the next process reads the program again.
    let _ = std::fs::write(
        path,
        json!([build, described.digest, described.bytes, described.architecture, described.glibc])
            .to_string(),
    );
    Ok(described)
}

/// Returns the description of a program that plans use.
pub fn planned(program: &Program, file: Option<&Path>) -> planning::Program {
    planning::Program {
        digest: program.short_digest().to_owned(),
        bytes: program.bytes.len() as u64,
        architecture: program.architecture().unwrap_or(std::env::consts::ARCH).to_owned(),
        glibc: program.glibc(),
        file: file.map(|file| file.display().to_string()),
        others: Vec::new(),
    }
}

/// Returns the builds for other architectures that accompany the program at `path`. Builds of another release
/// are ignored.
pub fn beside(path: &Path, program: &Program) -> Vec<planning::Program> {
    let architectures =
        ARCHITECTURES.iter().map(|(_, name)| *name).filter(|name| program.architecture() != Some(name));
    let build = |architecture: &str| {
        candidate_files(path, architecture).find_map(|file| {
            let other =
                Program::read(&file).ok().filter(|other| other.architecture() == Some(architecture))?;
            (ProgramVersions::told_by(&other.bytes) == ProgramVersions::told_by(&program.bytes))
                .then(|| planned(&other, Some(&file)))
        })
    };
    architectures.filter_map(build).collect()
}

/// Returns the existing files that may hold a build for `architecture` of the program at `path`.
fn candidate_files(path: &Path, architecture: &str) -> impl Iterator<Item = PathBuf> {
    ["", "../lib/dkc/"].into_iter().filter_map(move |place| {
        path.with_file_name(format!("{place}dkc-{architecture}")).canonicalize().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_description_is_cached_only_on_request_and_until_the_program_changes() {
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("dkc");
        let description = |digest: &str| planning::Program {
            digest: digest.into(),
            bytes: 3,
            architecture: "x86_64".into(),
            glibc: Some((2, 34)),
            ..planning::Program::default()
        };
        let lookup = |digest| cached_description(&program, || Ok(description(digest))).unwrap();
        std::fs::write(&program, "one").unwrap();
        assert_eq!((lookup("a"), lookup("b")), (description("a"), description("b")));
        std::fs::write(directory.path().join("dkc.description"), "").unwrap();
        assert_eq!((lookup("c"), lookup("d")), (description("c"), description("c")));
        std::fs::write(&program, "another").unwrap();
        assert_eq!(lookup("e"), description("e"));
    }
}
