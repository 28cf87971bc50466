//! Packages: their contents, licence notices and version order, and that their program works.

use std::path::Path;
use std::process::Command;

use crate::support::lab::Lab;

const PROJECT: &str = env!("CARGO_MANIFEST_DIR");
/// Every package has these files of the project in `share/doc/dkc`.
const LEGAL_FILES: [&str; 6] = [
    "LICENSE",
    "notices/README.md",
    "notices/crates.txt",
    "notices/rust.txt",
    "notices/glibc.txt",
    "notices/libgcc.txt",
];

fn run(program: &str, args: &[&str]) -> String {
    // Compressing a debug build well would take longer than the rest.
    let ran = Command::new(program).args(args).env("DKC_DEB_COMPRESSION", "none").output().unwrap();
    assert!(ran.status.success(), "{program} {args:?}: {}", String::from_utf8_lossy(&ran.stderr));
    String::from_utf8(ran.stdout).unwrap()
}

fn packed(into: &Path) -> String {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/deb");
    let into = into.to_str().unwrap();
    run(script, &["--program", env!("CARGO_BIN_EXE_dkc"), "--to", into]).trim().to_owned()
}

/// The version that a package gets if it is built in `repository` and its program prints `version_line`.
fn package_version(repository: &Path, version_line: &str) -> String {
    let script = format!("{PROJECT}/packaging/version");
    let ran = Command::new(script).arg(version_line).current_dir(repository).output().unwrap();
    assert!(ran.status.success(), "{version_line}: {}", String::from_utf8_lossy(&ran.stderr));
    String::from_utf8(ran.stdout).unwrap().trim().to_owned()
}

/// Creates a repository with `count` commits and returns their short hashes, oldest first.
fn commits_in(repository: &str, count: usize) -> Vec<String> {
    let git = |args: &[&str]| run("git", &[&["-C", repository][..], args].concat());
    git(&["init", "--quiet"]);
    for (key, value) in [("user.name", "test"), ("user.email", "test@localhost"), ("commit.gpgsign", "false")]
    {
        git(&["config", key, value]);
    }
    let commit = |_| {
        git(&["commit", "--quiet", "--no-verify", "--allow-empty", "--message", "change"]);
        git(&["rev-parse", "--short=9", "HEAD"]).trim().to_owned()
    };
    (0..count).map(commit).collect()
}

#[test]
#[ignore = "needs dpkg"]
fn package_versions_sort_in_release_order() {
    let folder = tempfile::tempdir().unwrap();
    // Eleven commits, so that the build number grows from one digit to two.
    let commits = commits_in(folder.path().to_str().unwrap(), 11);
    let build =
        |release: &str, commit: &str| package_version(folder.path(), &format!("dkc {release} ({commit})"));
    // The packages of the second and the third release come first.
    let mut versions = vec!["0.1.0+git873eb1ade".to_owned(), "0.1.0+git989224385".to_owned()];
    versions.push(package_version(folder.path(), "dkc 0.2.0"));
    versions.extend(commits.iter().map(|commit| build("0.2.0", commit)));
    versions.extend(["0.2.1", "0.10.0-rc.1", "0.10.0"].map(|release| build(release, &commits[0])));
    for pair in versions.windows(2) {
        let (older, newer) = (pair[0].as_str(), pair[1].as_str());
        run("dpkg", &["--compare-versions", older, "lt", newer]);
        let comparison = format!("%{{lua: print(rpm.ver('{older}') < rpm.ver('{newer}'))}}");
        assert_eq!(run("rpm", &["--eval", &comparison]).trim(), "true", "rpm: {older} < {newer}");
    }
    // The archives of the third release had no commit in their names.
    let in_names = std::iter::once("0.1.0").chain(versions[2..].iter().map(String::as_str));
    let archives: String = in_names.map(|version| format!("dkc-{version}-linux-x86_64.tar.gz\n")).collect();
    let list = folder.path().join("archives");
    std::fs::write(&list, archives).unwrap();
    run("sort", &["--version-sort", "--check", list.to_str().unwrap()]);
}

#[test]
fn a_build_without_its_full_history_has_the_build_number_zero() {
    let folder = tempfile::tempdir().unwrap();
    let (full, shallow) = (folder.path().join("full"), folder.path().join("shallow"));
    std::fs::create_dir(&full).unwrap();
    let commit = commits_in(full.to_str().unwrap(), 2).pop().unwrap();
    let source = format!("file://{}", full.display());
    run("git", &["clone", "--quiet", "--depth=1", &source, shallow.to_str().unwrap()]);
    let version_line = format!("dkc 0.2.0 ({commit})");
    assert_eq!(package_version(&full, &version_line), format!("0.2.0-2.g{commit}"));
    assert_eq!(package_version(&shallow, &version_line), format!("0.2.0-0.g{commit}"));
    assert_eq!(package_version(&full, "dkc 0.2.0 (123456789)"), "0.2.0-0.g123456789");
    assert_eq!(package_version(&full, "dkc 0.2.0"), "0.2.0-0");
}

#[test]
#[ignore = "needs Python"]
fn the_notices_match_the_dependencies_of_the_program() {
    run(&format!("{PROJECT}/packaging/notices"), &["--check"]);
    let notices = std::fs::read_to_string(format!("{PROJECT}/notices/crates.txt")).unwrap();
    for crate_name in ["openraft", "ring", "zstd-sys", "option-ext"] {
        assert!(notices.contains(&format!("\n\n{crate_name} ")), "{crate_name} is missing");
    }
    // The owners of the C code of Lua and zstd.
    for owner in ["Lua.org, PUC-Rio", "Meta Platforms"] {
        assert!(notices.contains(owner), "the notice of {owner} is missing");
    }
    assert!(!notices.contains("\n\nproptest "), "only tests use proptest");
}

#[test]
fn a_release_has_checksums_and_needs_a_clean_tagged_commit() {
    let folder = tempfile::tempdir().unwrap();
    commits_in(folder.path().to_str().unwrap(), 1);
    let after = |change: &str, expected: &str| {
        let script = format!("set -e; exec 2>&1; {change}; packaging/release v1.2.3");
        let mut shell = Command::new("sh");
        let ran = shell.args(["-c", &script]).env("PROJECT", PROJECT).current_dir(&folder).output().unwrap();
        let output = String::from_utf8_lossy(&ran.stdout);
        assert!(output.contains(expected), "{change}: {output}");
        ran.status.success()
    };
    let setup = r#"mkdir -p packaging notices target/publish; cp "$PROJECT/packaging/release" packaging
        echo 'mkdir "$2"; touch "$2/dkc.deb" "$2/dkc.oci.tar"' > packaging/build; chmod +x packaging/build
        echo target > .gitignore; touch notices/glibc.txt target/publish/dkc-stale.deb
        echo 'Version 1.2.3 has not been released yet.' > CHANGELOG.md
        echo 'version = "1.2.2"' > Cargo.toml"#;
    assert!(!after(setup, "must be v1.2.2"));
    assert!(!after("sed -i s/1.2.2/1.2.3/ Cargo.toml", "remove that sentence"));
    assert!(!after("echo > CHANGELOG.md", "does not have the tag"));
    assert!(!after("git update-ref refs/tags/v1.2.3 HEAD", "uncommitted"));
    assert!(!after("git add .; git commit --no-verify --message release", "does not have the tag"));
    assert!(after("git update-ref refs/tags/v1.2.3 HEAD; echo newer > notices/glibc.txt", "SHA256SUMS"));
    let verify = format!("cd '{}/target/publish'; LC_ALL=C sha256sum -c SHA256SUMS", folder.path().display());
    assert_eq!(run("sh", &["-c", &verify]), "dkc.deb: OK\ndkc.oci.tar: OK\n");
}

#[test]
fn the_workflows_use_the_rust_version_of_the_manifest() {
    let version = env!("CARGO_PKG_RUST_VERSION");
    let read = |name: &str| std::fs::read_to_string(format!("{PROJECT}/.github/workflows/{name}")).unwrap();
    assert!(read("ci.yml").contains(&format!("RUSTUP_TOOLCHAIN: \"{version}\"")));
    assert!(read("release.yml").contains(&format!("container: rust:{version}-")));
}

#[test]
fn the_changelog_has_a_section_for_this_version() {
    let changelog = std::fs::read_to_string(format!("{PROJECT}/CHANGELOG.md")).unwrap();
    assert!(changelog.lines().any(|line| line == concat!("## ", env!("CARGO_PKG_VERSION"))));
}

#[test]
#[ignore = "needs dpkg"]
fn the_debian_package_holds_the_program_its_pages_and_its_completions() {
    let folder = tempfile::tempdir().unwrap();
    let package = packed(folder.path());
    let field = |name: &str| run("dpkg-deb", &["--field", &package, name]).trim().to_owned();
    let version = package_version(Path::new(PROJECT), run(env!("CARGO_BIN_EXE_dkc"), &["--version"]).trim());
    assert!(version.replace('~', "-").starts_with(concat!(env!("CARGO_PKG_VERSION"), "-")), "{version}");
    assert_eq!(field("Version"), version);
    assert!(package.contains(&format!("/dkc_{version}_")), "{package}");
    assert!(field("Depends").contains("openssh-client") && field("Depends").contains("libc6"));
    let tree = folder.path().join("tree");
    run("dpkg-deb", &["--extract", &package, tree.to_str().unwrap()]);
    for file in [
        "share/man/man1/dkc.1.gz",
        "share/man/man1/dkc-deploy.1.gz",
        "share/bash-completion/completions/dkc",
        "share/zsh/vendor-completions/_dkc",
        "share/fish/vendor_completions.d/dkc.fish",
        "share/doc/dkc/copyright",
        "share/doc/dkc/examples/alerts.yml",
        "share/doc/dkc/examples/dashboard.json",
        "lib/systemd/user/dkc-autoscale@.service",
    ] {
        assert!(tree.join("usr").join(file).is_file(), "{file} is missing");
    }
    for file in LEGAL_FILES {
        run("cmp", &[&format!("{PROJECT}/{file}"), &format!("{}/usr/share/doc/dkc/{file}", tree.display())]);
    }
    let contents = run("dpkg-deb", &["--contents", &package]);
    assert!(contents.lines().all(|line| line.contains("root/root")), "{contents}");
    let program = tree.join("usr/bin/dkc");
    assert_eq!(
        run(program.to_str().unwrap(), &["--version"]),
        run(env!("CARGO_BIN_EXE_dkc"), &["--version"])
    );
    a_crash_report_gets_function_names(program.to_str().unwrap(), &folder.path().join("report"));
}

fn a_crash_report_gets_function_names(program: &str, report: &Path) {
    let symbols = run("nm", &["--no-sort", "--extern-only", program]);
    let main = symbols.lines().find_map(|line| line.strip_suffix(" T main")).expect("symbols");
    let inside = u64::from_str_radix(main, 16).unwrap() + 1;
    std::fs::write(report, format!("0: {inside:#x} - <unknown>\n")).unwrap();
    assert_eq!(run(program, &["symbolize", report.to_str().unwrap()]), "0: main\n");
}

#[test]
fn packaging_a_missing_program_is_refused() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/deb");
    let folder = tempfile::tempdir().unwrap();
    let args = ["--program", "/nonexistent/dkc", "--to", folder.path().to_str().unwrap()];
    let ran = Command::new(script).args(args).output().unwrap();
    assert!(!ran.status.success() && String::from_utf8_lossy(&ran.stderr).contains("no program"));
    assert_eq!(folder.path().read_dir().unwrap().count(), 0);
}

#[test]
#[ignore = "needs root for a lab"]
fn the_rpm_and_the_archive_install_deploy_and_uninstall_completely() {
    let lab = Lab::up(1, &[]);
    let (home, own) = (env!("CARGO_MANIFEST_DIR"), env!("CARGO_BIN_EXE_dkc"));
    let install = format!(
        "set -e; cd /root
        DKC_GZIP_LEVEL=1 {home}/packaging/build --program {own} --formats 'rpm tar' --to .
        rpm --install --nodeps dkc-*.rpm; tar xf dkc-*.tar.gz; dkc-*/install '/opt/my tools'"
    );
    lab.sh("admin", &install).ok().says("add /opt/my tools/bin to your PATH");
    for file in LEGAL_FILES {
        for prefix in ["/usr", "/opt/my tools"] {
            lab.sh("admin", &format!("cmp {home}/{file} '{prefix}/share/doc/dkc/{file}'")).ok();
        }
    }
    let same_version = "set -e; version=$(rpm --query --queryformat '%{VERSION}-%{RELEASE}' dkc)
        ls /root/dkc-$version.*.rpm /root/dkc-$version-linux-*.tar.gz";
    lab.sh("admin", same_version).ok();
    let used = "set -e; export HOME=/root; /usr/bin/dkc register host --accept-new h1
        /usr/bin/dkc register cluster -n c0 --tablets 1 h1; /usr/bin/dkc deploy --yes
        cd '/opt/my tools/bin'; ./dkc deploy --dry-run --exit-code; ./dkc start cluster -n c0 --yes";
    lab.sh("admin", used).ok();
    lab.sh("admin", "rpm --erase dkc && /root/dkc-*/install --remove '/opt/my tools'").ok();
    lab.sh("admin", "find '/opt/my tools' -type f; ls -d /usr/bin/dkc /usr/share/doc/dkc").prints("");
}
