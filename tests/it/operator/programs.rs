//! Commands of a shell whose release differs from the servers' release.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use dkc::fleet::program::Program;
use dkc_cluster::versions::ProgramVersions;

use super::forecast::confirmed;
use super::keys::Keys;
use super::site::{problem_with, status};
use crate::loopback::Loopback;
use crate::support::shared::free_port;
use crate::upgrade::RELEASE_JSON;

const RELEASE: &str = env!("CARGO_PKG_VERSION");
const LATER_RELEASE: &str = "9.9.9";

#[test]
fn status_and_grow_report_a_release_mismatch_and_an_older_shell_cannot_deploy() {
    let (loopback, mut keys) = (Loopback::running(1), Keys::default());
    keys.write_batch(&loopback, "kept");
    status_names_a_program_that_cannot_read_the_disk(&loopback);

    let newest = ProgramVersions::own(RELEASE).state.newest;
    let (formats, later_formats) = (reported_formats(), format!(r#""state":[1,{}]"#, newest + 1));
    let later_release = RELEASE_JSON.replace(RELEASE, LATER_RELEASE);
    let later = variant(&loopback, "later", &[(RELEASE_JSON, &later_release), (&formats, &later_formats)]);
    confirmed(|line| loopback.dkc(line), &format!("upgrade -n c0 --to {}", later.display())).ok();
    deploy_by_an_earlier_shell_is_refused(&loopback);
    grow_names_both_releases(&loopback);
    keys.assert_equal(&Keys::exported(&loopback), "the cluster");
}

/// Links the server as the `deploy` of an earlier release does, which has no check.
fn status_names_a_program_that_cannot_read_the_disk(loopback: &Loopback) {
    let formats = reported_formats();
    let unable = format!(r#""state":[9,{:>width$}]"#, 9, width = formats.len() - r#""state":[9,]"#.len());
    let file = variant(loopback, "unable", &[(&formats, &unable)]);
    let program = Program::read(&file).expect("a program");
    let installed = Path::new(&loopback.data()).join("bin").join(program.short_digest()).join("dkc");
    let directory = installed.parent().expect("a directory");
    fs::create_dir(directory).expect("the program's directory");
    fs::set_permissions(directory, fs::Permissions::from_mode(0o755)).expect("its mode");
    write_program(&installed, &program.bytes);
    let (link, able) = (loopback.dir("c0-0").join("dkcd"), linked(loopback));
    let digest = able.parent().and_then(Path::file_name).and_then(|it| it.to_str()).expect("a digest");
    fs::remove_file(&link).expect("the link is removed");
    symlink(able.display().to_string().replace(digest, program.short_digest()), &link).expect("a new link");

    let broken = status(loopback);
    let problem = problem_with(&broken, "would not start again").unwrap_or_else(|| panic!("{broken}"));
    assert_eq!(problem["subject"], "No.0");
    let pid = loopback.pid(0);
    loopback.dkc("restart cluster -n c0 --yes").exits(4).says("DKC-E0492");
    assert_eq!(loopback.pid(0), pid);

    confirmed(|line| loopback.dkc(line), problem["advice"].as_str().expect("advice")).ok();
    assert_eq!(linked(loopback), able);
    assert_eq!(problem_with(&status(loopback), "would not start again"), None);
    confirmed(|line| loopback.dkc(line), "restart cluster -n c0").ok();
}

/// A stopped server does not report its formats, so it may have any that its program writes.
fn deploy_by_an_earlier_shell_is_refused(loopback: &Loopback) {
    let later = linked(loopback);
    confirmed(|line| loopback.dkc(line), "stop cluster -n c0").ok();
    loopback.dkc("deploy --yes").exits(4).says("DKC-E0492");
    assert_eq!(linked(loopback), later);
    loopback.ok("start cluster -n c0 --yes");
}

fn grow_names_both_releases(loopback: &Loopback) {
    let mixed = format!("mixed releases: {RELEASE} on No.1; {LATER_RELEASE} on No.0");
    let line = format!("grow -n c0 127.0.0.1:{}", free_port());
    loopback.dkc(&format!("{line} --dry-run -o json")).ok().says(&mixed);
    confirmed(|line| loopback.dkc(line), &line).ok();
    let after = status(loopback);
    assert!(problem_with(&after, &mixed).is_some(), "{after}");
}

fn linked(loopback: &Loopback) -> PathBuf {
    fs::read_link(loopback.dir("c0-0").join("dkcd")).expect("a link to the program")
}

/// Returns the text with which the program reports the state formats that it reads.
fn reported_formats() -> String {
    format!(r#""state":[1,{}]"#, ProgramVersions::own(RELEASE).state.newest)
}

/// Writes a copy of the server's program in which each text is replaced by another of the same length.
fn variant(loopback: &Loopback, name: &str, changes: &[(&str, &str)]) -> PathBuf {
    let mut bytes = fs::read(loopback.dir("c0-0").join("dkcd")).expect("a deployed program");
    for (from, to) in changes {
        let positions: Vec<usize> = memchr::memmem::find_iter(&bytes, from.as_bytes()).collect();
        assert!(!positions.is_empty(), "{from} is not in the program");
        positions.into_iter().for_each(|at| bytes[at..at + from.len()].copy_from_slice(to.as_bytes()));
    }
    let path = loopback.stage.inventory().with_extension(name);
    write_program(&path, &bytes);
    path
}

fn write_program(path: &Path, bytes: &[u8]) {
    fs::write(path, bytes).expect("the program is written");
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("its mode");
}
