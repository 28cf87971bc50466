//! Checks the fence around the modules `released`, and uses the shell's one as a program written for 0.4.0
//! would.

use std::path::{Component, Path, PathBuf};
use std::pin::Pin;

use dkc::error::{CommandError, Exit, codes};
use dkc::interrupt::Interrupt;
use dkc::operation::{self, InventoryChanges, JournalContent};
use dkc::session::Session;
use dkc::store::Store;
use dkc::ui::Ui;
use dkc_inventory::edit::{RegisterHosts, register_hosts};
use dkc_inventory::plan::{self, Danger};

use crate::import_cycles::{paths, roots, spread, without_comments, without_tests};
use crate::readers::sources;

/// The live files that meet old data or old signatures, and the path that each may use.
const EDGES: [(&str, &str); 8] = [
    ("inventory/src/planning/action.rs", "crate::released::journals"),
    ("inventory/src/planning/forecast/turns.rs", "crate::released::journals"),
    ("runtime/archive/src/twins.rs", "crate::released::manifests"),
    ("runtime/resp/src/command/row.rs", "dkc_kv::Feature"),
    ("runtime/tablet/src/evaluation/mod.rs", "dkc_kv::Feature"),
    ("src/commands/autoscale.rs", "crate::released::stored_texts"),
    ("src/execution/operation/steps/salvage.rs", "crate::released::stored_texts"),
    ("src/hosts/world/root_access.rs", "crate::released::local_host::AddedFields"),
];

/// A crate, and the paths in it that lead behind its fence.
struct Fence {
    name: String,
    folder: PathBuf,
    manifest: String,
    paths: Vec<Vec<String>>,
}

fn is_live(file: &Path) -> bool {
    !file.with_extension("").iter().any(|part| part == "released")
}

/// Separates a file's code from its exports of `released`. Returns the code, and the hidden exported names.
/// An export that is not hidden is a constant or a view of a stored format, which live code needs.
fn without_exports(text: &str) -> (String, Vec<String>) {
    let (mut code, mut names) = (String::new(), Vec::new());
    for statement in without_tests(&without_comments(text)).split_inclusive(';') {
        let export = statement.split_once(" use ").filter(|(before, path)| {
            (before.ends_with("pub") || before.ends_with("pub(crate)")) && path.contains("released::")
        });
        match export {
            Some((before, path)) if before.contains("#[doc(hidden)]") => {
                let exported = spread(path.trim_end_matches(';'));
                names.extend(exported.iter().filter_map(|path| path.rsplit("::").next()).map(str::to_owned));
            }
            Some(_) => {}
            None => code += statement,
        }
    }
    (code, names)
}

fn fence_of(root: &Path) -> Fence {
    let folder = root.parent().unwrap();
    let manifest = std::fs::read_to_string(folder.with_file_name("Cargo.toml")).unwrap();
    let package = manifest.split_once("[package]").unwrap().1.split('"').nth(1).unwrap();
    let mut paths = vec![vec!["released".to_owned()]];
    for (file, text) in sources(folder).iter().filter(|(file, _)| is_live(file)) {
        let module = file.strip_prefix(folder).unwrap().with_extension("");
        let module = module.iter().map(|part| part.to_str().unwrap().to_owned());
        let module = Vec::from_iter(module.filter(|part| part != "lib" && part != "mod"));
        let mut names = without_exports(text).1;
        if names == ["*"] {
            let all = std::fs::read_to_string(folder.join("released.rs")).unwrap();
            let modules = all.lines().filter_map(|line| line.strip_prefix("pub mod ")?.strip_suffix(" {"));
            names = modules.map(str::to_owned).collect();
        }
        for name in names {
            // A crate's root may also export the last module directly.
            paths.extend(module.last().map(|last| vec![last.clone(), name.clone()]));
            paths.push([&module[..], &[name]].concat());
        }
    }
    let folder = folder.components().filter(|part| *part != Component::CurDir).collect();
    Fence { name: package.replace('-', "_"), folder, manifest, paths }
}

fn fences() -> Vec<Fence> {
    roots(Path::new(".")).iter().map(|root| fence_of(root)).collect()
}

/// Returns the ways in which a live file reaches behind a fence.
fn crossings(fences: &[Fence], file: &Path, text: &str) -> Vec<String> {
    let (code, _) = without_exports(text);
    let mut found = Vec::new();
    let own = fences.iter().find(|fence| file.starts_with(&fence.folder)).unwrap();
    for Fence { name, folder, paths: fenced, .. } in fences {
        // Other mentions of a crate are text, such as the targets of log filters.
        let is_dependency = own.manifest.contains(&format!("\n{}", name.replace('_', "-")));
        let (root, code) = match format!("{name}::") {
            _ if file.starts_with(folder) => ("crate", code.clone()),
            prefix if is_dependency && code.contains(&prefix) => {
                (&name[..], code.replace("crate::", "own::").replace(&prefix, "crate::"))
            }
            _ => continue,
        };
        let is_behind =
            |path: &Vec<String>| path[0] == "crate" && fenced.iter().any(|it| path[1..].starts_with(it));
        found.extend(
            paths(&code)
                .into_iter()
                .filter(is_behind)
                .map(|path| format!("{root}::{}", path[1..].join("::"))),
        );
    }
    // Released methods are deprecated, so the compiler finds their callers unless a file silences it.
    found.extend(code.contains("(deprecated").then(|| "a deprecated item".to_owned()));
    found.retain(|path| !EDGES.iter().any(|(edge, allowed)| file == Path::new(edge) && path == allowed));
    found
}

#[test]
fn live_code_does_not_use_released_items() {
    let fences = fences();
    let files =
        fences.iter().filter(|fence| fence.name != "dkc_core").flat_map(|fence| sources(&fence.folder));
    let files = Vec::from_iter(files.filter(|(file, _)| is_live(file)));
    assert!(files.len() > 500, "{}", files.len());
    let faults = files.iter().flat_map(|(file, text)| {
        crossings(&fences, file, text).into_iter().map(|path| format!("{} uses {path}", file.display()))
    });
    assert_eq!(Vec::from_iter(faults), [""; 0], "use the live item instead");
}

#[test]
fn the_fence_notices_own_and_foreign_paths() {
    let fences = fences();
    let found = |file: &str, text: &str| {
        let mut found = crossings(&fences, Path::new(file), text);
        found.sort();
        found
    };
    let text = "use crate::{error::Exit, errors::Code};\nuse dkc_inventory::{plan::Plan, planning::Step};";
    assert_eq!(found("src/a.rs", text), ["crate::error::Exit", "dkc_inventory::plan::Plan"]);
    let text = "fn f() { crate::released::journals::g() }\nuse crate::released::journals;";
    assert_eq!(found(EDGES[0].0, text), ["crate::released::journals::g"]);
    let text = "use dkc_kv::{Capability, Feature}; use dkc_inventory::observed::{Observed, ObservedState};\n\
        use dkcd::clock::now_ms; use dkc_kv::operation::terms::OUTDATED; #[expect(deprecated)]";
    let want =
        ["a deprecated item", "dkc_inventory::observed::Observed", "dkc_kv::Feature", "dkcd::clock::now_ms"];
    assert_eq!(found("src/a.rs", text), want);
}

fn session_in(dir: &Path) -> Session {
    fn no_prompt(_: &mut Session) -> Pin<Box<dyn Future<Output = Exit> + '_>> {
        Box::pin(async { Exit::Done })
    }
    let (store, ui) = (Store::at(dir.to_owned()), Ui::new(Interrupt::default(), true));
    Session::new(store, ui, Default::default(), Interrupt::default(), false, no_prompt)
}

#[test]
fn a_released_error_has_its_state_and_advice_as_text() {
    let dir = tempfile::tempdir().unwrap();
    let mut session = session_in(dir.path());
    let error = session.confirm("Go on?").unwrap_err();
    let built = CommandError::new(&codes::CONFIRMATION_NEEDED, error.what.clone())
        .now("nothing changed")
        .next("add --yes to apply without asking");
    assert_eq!(error, built);
    assert!(
        built.to_string().ends_with("now:   nothing changed\n  try:   add --yes to apply without asking")
    );
    assert!(built.json().contains(r#""try":"add --yes to apply without asking""#));
    session.settings.yes = true;
    session.confirm("Go on?").unwrap();

    let held = session.store.lock("first").unwrap();
    assert_eq!(session.store.lock_owner().unwrap().unwrap().what, "first");
    assert_eq!(held.load().unwrap(), session.inventory().unwrap());
}

#[tokio::test]
async fn a_released_session_edits_observes_and_carries_out_a_plan() {
    let dir = tempfile::tempdir().unwrap();
    let mut session = session_in(&dir.path().join("inventory"));
    (session.settings.yes, session.line) = (true, "tidy".into());
    let (host, root) = ("127.0.0.1".parse::<dkc_base::ids::HostAddress>().unwrap(), dir.path().join("root"));
    let request = RegisterHosts { hosts: vec![host.clone()], local: true, ..RegisterHosts::default() };
    session.edit(|inventory| register_hosts(inventory, &request)).unwrap();

    let (inventory, observed) = operation::observe(&mut session, []).await.unwrap();
    assert_eq!((inventory.hosts.len(), session.line.as_str()), (1, "tidy"));
    let mut plan = plan::remove_leftovers(&inventory, &observed, &operation::begin(&session), &[].into());
    let action = plan::HostAction::MakeRoot { root: root.to_str().unwrap().into() }.into();
    plan.steps.push(plan::Step { number: 1, phase: 1, host, node: None, action });
    plan.danger = Danger::Reversible;
    let changes = InventoryChanges::of_plan(&plan);
    operation::carry_out(&mut session, plan.clone(), changes).await.unwrap();
    session.close().await;

    assert!(root.join("bin").is_dir());
    let past = operation::past(&session.store.journal_dir());
    assert_eq!((&past[0].plan.steps, &past[0].done), (&plan.steps, &[1].into()));
    assert_eq!(JournalContent::last_open(&session.store.journal_dir(), inventory.generation), None);
}
