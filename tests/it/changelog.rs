//! Checks that the changelog names every shell command, parameter and Redis command that 0.2.0 lacks.

/// The names that 0.2.0 has, from its manual's reference and its reply to `COMMAND LIST`. This file never
/// changes, because the changelog keeps the sections of all later releases.
const BASELINE: &str = include_str!("changelog_baseline.txt");

/// Collects the full names of the visible commands below `command`, such as `data queue push`.
fn collect_commands(command: &clap::Command, prefix: &str, names: &mut Vec<String>) {
    for below in command.get_subcommands().filter(|below| !below.is_hide_set()) {
        let name = format!("{prefix}{}", below.get_name());
        collect_commands(below, &format!("{name} "), names);
        names.push(name);
    }
}

#[test]
fn the_changelog_names_every_new_command_and_parameter() {
    let changelog = std::fs::read_to_string("CHANGELOG.md").expect("the changelog");
    let (newer, _) = changelog.split_once("\n## 0.2.0\n").expect("the section of 0.2.0");
    // A name may be wrapped across lines.
    let newer = newer.split_whitespace().collect::<Vec<_>>().join(" ");

    let mut names = Vec::new();
    collect_commands(&dkc::cli::program(), "", &mut names);
    names.extend(dkc_cluster::config::PARAMETERS.iter().map(|row| row.name.to_owned()));
    names.extend(dkc_resp::rows().map(|row| row.name.replace('|', " ").to_uppercase()));

    names.retain(|name| !BASELINE.split(',').any(|released| released.trim() == name.as_str()));
    names.retain(|name| !['`', ' ', '='].iter().any(|end| newer.contains(&format!("`{name}{end}"))));
    assert!(names.is_empty(), "name these in CHANGELOG.md, in backticks: {names:#?}");
}

/// Any commit of the main branch may become a release, and would keep such a sentence.
#[test]
fn the_changelog_calls_no_version_unreleased() {
    let changelog = std::fs::read_to_string("CHANGELOG.md").expect("the changelog").to_lowercase();
    for words in ["not been released", "unreleased"] {
        assert!(!changelog.contains(words), "{words}");
    }
}
