//! The commit that this build is of, for `--version`: `DKC_COMMIT` if it is set, otherwise what git says,
//! otherwise none. It also sets the linker's options that depend on the machine, or that must apply where
//! cargo does not read `.cargo/config.toml`, as in `cargo install --git`.

use std::path::Path;
use std::process::Command;

/// Digits of a commit that `--version` shows.
const SHOWN_DIGITS: usize = 9;

fn main() {
    println!("cargo:rerun-if-env-changed=DKC_COMMIT");
    let commit = std::env::var("DKC_COMMIT").ok().or_else(from_git).unwrap_or_default();
    let shown = commit.get(..SHOWN_DIGITS).unwrap_or(&commit);
    let version = env!("CARGO_PKG_VERSION");
    let version = if shown.is_empty() { version.to_owned() } else { format!("{version} ({shown})") };
    println!("cargo:rustc-env=DKC_VERSION={version}");
    link_statically();
    fold_identical_functions();
}

/// Lets the linker merge functions with identical machine code, which are a tenth of the program. GNU's
/// linker lacks this option, so an empty program is linked first as a test.
fn fold_identical_functions() {
    const OPTION: &str = "-Wl,--icf=all";
    let source = format!("{}/empty.rs", variable("OUT_DIR"));
    std::fs::write(&source, "fn main() {}").expect("cargo's directory takes files");
    let linked = Command::new(variable("RUSTC"))
        .args([&source, "--target", &variable("TARGET"), "--out-dir", &variable("OUT_DIR")])
        .args(std::env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .args(variable("CARGO_ENCODED_RUSTFLAGS").split_terminator('\x1f'))
        .arg(format!("-Clink-arg={OPTION}"))
        .output();
    if linked.is_ok_and(|linked| linked.status.success()) {
        println!("cargo:rustc-link-arg-bins={OPTION}");
    }
}

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

/// The libraries that Rust's standard library asks for become scripts of the linker that name their archives.
fn link_statically() {
    if !variable("TARGET").ends_with("-linux-gnu")
        || variable("CARGO_CFG_TARGET_FEATURE").contains("crt-static")
    {
        return;
    }
    let linker = std::env::var("RUSTC_LINKER").unwrap_or_else(|_| "cc".into());
    let found = Command::new(linker).arg("-print-file-name=libc.a").output();
    if !found.is_ok_and(|found| found.stdout.starts_with(b"/")) {
        println!("cargo:warning=libc.a (glibc-static) is missing: hosts will need this machine's C library");
        return;
    }
    let (out, names) = (variable("OUT_DIR"), ["c", "m", "dl", "pthread", "rt", "util"]);
    let script = format!(
        "GROUP({} -l:libgcc_eh.a -l:libgcc.a)",
        names.map(|name| format!("-l:lib{name}.a")).join(" ")
    );
    for name in names.into_iter().chain(["gcc_s"]) {
        std::fs::write(format!("{out}/lib{name}.so"), &script).expect("cargo's directory takes files");
    }
    println!("cargo:rustc-link-arg-bins=-L{out}");
    println!("cargo:rustc-link-arg-bins=-static-pie");
    // Line tables, which `dkc symbolize` reads, are most of the file.
    println!("cargo:rustc-link-arg-bins=-Wl,--compress-debug-sections=zlib");
}

fn from_git() -> Option<String> {
    // A commit, a checkout and a packing of references each touch one of these.
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    for name in ["HEAD", "packed-refs"].into_iter().chain(branch.as_deref()) {
        let path = git(&["rev-parse", "--git-path", name])?;
        if Path::new(&path).exists() {
            println!("cargo:rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(args: &[&str]) -> Option<String> {
    let ran = Command::new("git").args(args).output().ok()?;
    let output = String::from_utf8(ran.stdout).ok()?;
    ran.status.success().then(|| output.trim().to_owned())
}
