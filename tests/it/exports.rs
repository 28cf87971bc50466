//! Checks that a crate exports a function or a constant only if another crate names it. The compiler can then
//! report the others when they are dead, and its lint `unreachable_pub` keeps `pub` off whatever is not
//! exported. The check compares names, so it misses an item that shares its name with one that is in use.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::path::{Path, PathBuf};

use crate::import_cycles::roots;
use crate::wording::files_below;

/// A source file, and the library that it belongs to. Tests, programs and examples belong to none.
struct Source {
    library: Option<PathBuf>,
    path: PathBuf,
    text: String,
}

fn exported_name(line: &str) -> Option<&str> {
    let words: Vec<&str> = words(line.trim_start().strip_prefix("pub ")?).collect();
    let is_keyword = |word: &&&str| matches!(**word, "const" | "static" | "async" | "unsafe" | "fn");
    // A field has no keyword.
    words.first().filter(is_keyword)?;
    words.iter().find(|word| !is_keyword(word)).copied()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

fn unused_exports(sources: &[Source]) -> Vec<String> {
    let mut users: HashMap<&str, BTreeSet<Option<&Path>>> = HashMap::new();
    for source in sources {
        let mut is_example = false;
        for line in source.text.lines().map(str::trim_start) {
            is_example ^= line.starts_with("/// ```") || line.starts_with("//! ```");
            // An example in a comment is compiled as a crate of its own.
            let user = source.library.as_deref().filter(|_| !is_example);
            if is_example || !line.starts_with("//") {
                words(line).for_each(|word| _ = users.entry(word).or_default().insert(user));
            }
        }
    }
    let mut unused = Vec::new();
    for source in sources.iter().filter(|source| source.library.is_some()) {
        let names = source.text.lines().filter_map(exported_name);
        let names = names.filter(|name| users[name].len() == 1);
        unused.extend(names.map(|name| format!("{}: {name}", source.path.display())));
    }
    unused
}

#[test]
fn another_crate_names_every_exported_function_and_constant() {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR"));
    let libraries: Vec<PathBuf> = roots(workspace).iter().map(|root| root.parent().unwrap().into()).collect();
    let mut paths = Vec::new();
    for folder in ["src", "inventory", "runtime", "tests"] {
        files_below(&workspace.join(folder), &mut paths);
    }
    paths.retain(|path| path.extension().is_some_and(|kind| kind == "rs"));
    let source = |path: PathBuf| {
        let owns = |library: &&PathBuf| {
            path.strip_prefix(library).is_ok_and(|rest| !rest.starts_with("bin") && rest != "main.rs")
        };
        let library = libraries.iter().find(owns).cloned();
        Source { library, text: fs::read_to_string(&path).unwrap(), path }
    };
    let sources: Vec<Source> = paths.into_iter().map(source).collect();
    assert!(sources.iter().filter(|source| source.library.is_some()).count() > 1_000);
    let unused = unused_exports(&sources);
    assert!(unused.is_empty(), "make these items `pub(crate)`:\n{}", unused.join("\n"));
}

#[test]
fn an_export_that_only_its_own_crate_or_a_comment_names_is_reported() {
    let source = |library: Option<&str>, text: &str| Source {
        library: library.map(PathBuf::from),
        path: "file".into(),
        text: text.into(),
    };
    let library = "pub const fn own() {}\npub async fn used() { own() }\npub const NAMED: u8 = 1;\n\
                   /// ```\n/// shown();\n/// ```\npub fn shown() {}\npub(crate) fn inner() {}\npub field: u8,";
    let sources = [source(Some("one"), library), source(None, "// NAMED\nused()")];
    assert_eq!(unused_exports(&sources), ["file: own", "file: NAMED"]);
}
