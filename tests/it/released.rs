//! Checks the fence around the modules `released`, and uses the shell's one as a program written for 0.4.0
//! would.

use std::path::Path;
use std::pin::Pin;

use dkc::error::{CommandError, Exit, codes};
use dkc::interrupt::Interrupt;
use dkc::operation::{self, InventoryChanges, JournalContent};
use dkc::session::Session;
use dkc::store::Store;
use dkc::ui::Ui;
use dkc_inventory::edit::{RegisterHosts, register_hosts};
use dkc_inventory::plan::{self, Danger};

use crate::import_cycles::{paths, spread, without_comments, without_tests};
use crate::readers::sources;

/// The crates with a fence, and their folders.
const FENCED: [(&str, &str); 2] = [("dkc", "src"), ("dkc_inventory", "inventory/src")];
/// The live files that read or write old data, and the module that each may use.
const EDGES: [(&str, &str); 2] = [
    ("inventory/src/planning/action.rs", "crate::released::journals"),
    ("inventory/src/planning/forecast/turns.rs", "crate::released::journals"),
];

/// Returns the names in a crate's root that lead behind its fence.
fn fenced_names(folder: &str) -> Vec<String> {
    let root = std::fs::read_to_string(Path::new(folder).join("lib.rs")).unwrap();
    let (_, export) = root.split_once("pub use released::").expect("the root exports the released modules");
    let names = spread(export.split_once(';').unwrap().0.trim());
    names.into_iter().chain(["released".to_owned()]).collect()
}

/// Returns the paths of a live file that lead behind a fence.
fn crossings(file: &Path, text: &str) -> Vec<String> {
    let text = without_tests(&without_comments(text));
    let mut found = Vec::new();
    for (name, folder) in FENCED {
        let (root, text) = if file.starts_with(folder) {
            ("crate", text.clone())
        } else {
            (name, text.replace("crate::", "own::").replace(&format!("{name}::"), "crate::"))
        };
        let names = fenced_names(folder);
        let behind = paths(&text).into_iter().filter(|path| path[0] == "crate" && names.contains(&path[1]));
        found.extend(behind.map(|path| format!("{root}::{}", path[1..].join("::"))));
    }
    found.retain(|path| !EDGES.iter().any(|(edge, allowed)| file == Path::new(edge) && path == allowed));
    found
}

#[test]
fn live_code_does_not_use_released_items() {
    let files: Vec<_> =
        ["src", "inventory/src", "runtime"].into_iter().flat_map(|it| sources(it.as_ref())).collect();
    assert!(files.len() > 500, "{}", files.len());
    let live = files.iter().filter(|(file, _)| !file.iter().any(|part| part == "released"));
    let faults = live.flat_map(|(file, text)| {
        crossings(file, text).into_iter().map(|path| format!("{} uses {path}", file.display()))
    });
    assert_eq!(Vec::from_iter(faults), [""; 0], "use the live item of the same name");
}

#[test]
fn the_fence_notices_own_and_foreign_paths() {
    let text = "use crate::{error::Exit, errors::Code};\nuse dkc_inventory::{plan::Plan, planning::Step};";
    assert_eq!(crossings(Path::new("src/a.rs"), text), ["crate::error::Exit", "dkc_inventory::plan::Plan"]);
    let text = "fn f() { crate::released::journals::g() }\nuse crate::released::journals;";
    assert_eq!(crossings(Path::new(EDGES[0].0), text), ["crate::released::journals::g"]);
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
