//! Finds builds of the program for other architectures. A build such as `dkc-aarch64` is either next to `dkc`
//! or, in packages, in `../lib/dkc`.

use std::path::Path;

use dkc_cluster::versions::ProgramVersions;
use dkc_inventory::plan;

use super::program::{ARCHITECTURES, Program};

/// Returns the description of a program that plans use.
pub fn planned(program: &Program, file: Option<&Path>) -> plan::Program {
    plan::Program {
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
pub fn beside(path: &Path, program: &Program) -> Vec<plan::Program> {
    let architectures =
        ARCHITECTURES.iter().map(|(_, name)| *name).filter(|name| program.architecture() != Some(name));
    let build = |architecture: &str| {
        ["", "../lib/dkc/"].iter().find_map(|place| {
            let file = path.with_file_name(format!("{place}dkc-{architecture}")).canonicalize().ok()?;
            let other =
                Program::read(&file).ok().filter(|other| other.architecture() == Some(architecture))?;
            (ProgramVersions::told_by(&other.bytes) == ProgramVersions::told_by(&program.bytes))
                .then(|| planned(&other, Some(&file)))
        })
    };
    architectures.filter_map(build).collect()
}
