//! Finds the files of an append-only directory, which Redis 7 and later list in a manifest:
//!
//! ```text
//! file appendonly.aof.2.base.rdb seq 2 type b
//! file appendonly.aof.2.incr.aof seq 2 type i
//! ```

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use dkc_base::ordering::Order;

use super::ImportError;
use super::input::{Input, cannot_read, invalid, read_failure};

const MANIFEST_MAX_BYTES: u64 = 1024 * 1024;
/// The suffixes to try for each listed file, because a directory may have been compressed file by file.
const SUFFIXES: [&str; 3] = ["", ".gz", ".zst"];

/// Returns the file name without a compression suffix.
fn plain_name(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    SUFFIXES.iter().rev().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(&name).to_owned()
}

/// Returns whether the path is named like a base file or an incremental file.
pub(crate) fn is_part(path: &Path) -> bool {
    let name = plain_name(path);
    [".base.rdb", ".base.aof", ".incr.aof"].iter().any(|suffix| name.ends_with(suffix))
}

fn is_manifest(path: &Path) -> bool {
    let name = plain_name(path);
    name.ends_with(".manifest") && !name.starts_with("temp-")
}

fn manifests_in(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut found: Vec<_> = entries.map(|entry| entry.path()).filter(|path| is_manifest(path)).collect();
    found.order();
    found
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Finds the manifest for `path`, which may be the manifest itself, its directory, or a file that it lists.
/// Returns `None` for a standalone file.
pub(crate) fn find(path: &Path) -> Result<Option<PathBuf>, ImportError> {
    let name = path.display().to_string();
    if path.is_dir() {
        fs::read_dir(path).map_err(|error| cannot_read(&name, &error))?;
        let mut found = [manifests_in(path), manifests_in(&path.join("appendonlydir"))].concat();
        return match found.len() {
            1 => Ok(found.pop()),
            0 => {
                Err(invalid(&name, "the directory has no manifest of append-only files; name a file".into()))
            }
            count => Err(invalid(&name, format!("the directory has {count} manifests; name one of them"))),
        };
    }
    if is_manifest(path) {
        return Ok(Some(path.into()));
    }
    // An upgrade to Redis 7 makes the old appendonly.aof the base file and keeps its name.
    let name = plain_name(path);
    let lists_file = |manifest: &PathBuf| read_file_names(manifest).is_ok_and(|names| names.contains(&name));
    Ok(manifests_in(directory_of(path)).into_iter().find(lists_file))
}

/// Opens the base file and the incremental files, in the order in which Redis loads them.
pub(crate) fn open(manifest: &Path) -> Result<Vec<Input>, ImportError> {
    let open = |name: &String| {
        let paths = SUFFIXES.map(|suffix| directory_of(manifest).join(format!("{name}{suffix}")));
        match paths.iter().find(|path| path.is_file()) {
            Some(path) => Input::open(path),
            None => {
                Err(invalid(&manifest.display().to_string(), format!("it lists {name}, which is missing")))
            }
        }
    };
    read_file_names(manifest)?.iter().map(open).collect()
}

fn read_file_names(manifest: &Path) -> Result<Vec<String>, ImportError> {
    let mut input = Input::open(manifest)?;
    let mut saved = Vec::new();
    let read = input.read()?.take(MANIFEST_MAX_BYTES + 1).read_to_end(&mut saved);
    let names = match read {
        Ok(bytes) if bytes as u64 > MANIFEST_MAX_BYTES => Err("it is too large for a manifest".into()),
        Ok(_) => dkc_base::saved_text::decode(&saved)
            .map_err(|error| error.to_string())
            .and_then(|text| parse(&text)),
        Err(error) => Err(read_failure(&error)),
    };
    names.map_err(|reason| invalid(&input.name, reason))
}

fn parse(text: &str) -> Result<Vec<String>, String> {
    let (mut base, mut increments) = (None, Vec::new());
    for (number, line) in (1..).zip(text.lines()) {
        let fields = shlex::split(line).ok_or_else(|| format!("line {number} has an open quote"))?;
        if fields.is_empty() {
            continue;
        }
        let field = |name: &str| {
            fields.as_chunks::<2>().0.iter().find(|pair| pair[0] == name).map(|pair| pair[1].as_str())
        };
        match (field("file"), field("type")) {
            (Some(name), _) if name.contains('/') => {
                return Err(format!("line {number} has a path, not a file name"));
            }
            (Some(name), Some("b")) if base.is_none() => base = Some(name.to_owned()),
            (Some(name), Some("i")) => increments.push(name.to_owned()),
            // A rewrite has replaced this file.
            (Some(_), Some("h")) => {}
            _ => return Err(format!("line {number} is not a valid line of a manifest")),
        }
    }
    let names: Vec<String> = base.into_iter().chain(increments).collect();
    if names.is_empty() { Err("it lists no file".into()) } else { Ok(names) }
}
