//! Restores the capital letters of an SSH alias. dkc stores host names in lower case, but ssh compares a name
//! with the `Host` lines of its configuration exactly.

use std::path::{Path, PathBuf};

/// Maximum nesting of `Include` lines. It also ends a cycle.
const INCLUDE_DEPTH_MAX: usize = 4;

/// Returns the name as `~/.ssh/config` spells it.
pub(crate) fn as_configured(name: &str) -> String {
    dkc_platform::names::home().map_or_else(|| name.to_owned(), |home| spelling(&home, name))
}

fn spelling(home: &Path, name: &str) -> String {
    let mut found = aliases(home, &home.join(".ssh/config"), 0);
    found.retain(|alias| alias.eq_ignore_ascii_case(name));
    found.into_iter().min_by_key(|alias| alias != name).unwrap_or_else(|| name.to_owned())
}

fn aliases(home: &Path, file: &Path, depth: usize) -> Vec<String> {
    let mut found = Vec::new();
    for line in String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default()).lines() {
        let words = line.split([' ', '\t', '=', '"']).filter(|word| !word.is_empty());
        let mut words = words.take_while(|word| !word.starts_with('#'));
        match words.next().map(str::to_ascii_lowercase).as_deref() {
            Some("host") => found.extend(words.map(str::to_owned)),
            Some("include") if depth < INCLUDE_DEPTH_MAX => {
                let files = words.flat_map(|word| included(home, word));
                found.extend(files.flat_map(|file| aliases(home, &file, depth + 1)));
            }
            _ => {}
        }
    }
    found
}

/// Returns the files of an `Include` argument, which may have one `*` in its last part.
fn included(home: &Path, word: &str) -> Vec<PathBuf> {
    let path = word.strip_prefix("~/").map_or_else(|| home.join(".ssh").join(word), |rest| home.join(rest));
    let pattern = path.to_str().and_then(|text| text.split_once('*'));
    let Some((dir, (start, end))) = path.parent().zip(pattern) else { return vec![path] };
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    files
        .filter(|file| file.to_str().is_some_and(|text| text.starts_with(start) && text.ends_with(end)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alias_gets_the_case_of_its_host_line() {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(home.path().join(".ssh/d")).unwrap();
        for (file, text) in [
            ("config", "Include d/*.conf ~/.ssh/config\nHost Db1 BOTH both # Note\n"),
            ("d/a.conf", "  host=Db2\n"),
            ("d/a.old", "Host Db3\n"),
        ] {
            std::fs::write(home.path().join(".ssh").join(file), text).unwrap();
        }
        for want in ["Db1", "Db2", "db3", "both", "note"] {
            assert_eq!(spelling(home.path(), &want.to_lowercase()), want);
        }
    }
}
