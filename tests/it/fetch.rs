//! Tests that `fetch` rebuilds a working inventory from the data on the nodes after the inventory is lost.

use crate::loopback::Here;

#[test]
fn an_inventory_that_was_lost_is_rebuilt_and_works() {
    let here = Here::registered(2);
    here.ok("modify cluster -n c0 --config log_level=warn");
    here.deploy();
    here.ok("start cluster -n c0 --yes");
    here.ok("data set -n c0 k v");
    let authority = here.stage.inventory().join("authority");
    let kept = here.stage.state().join("kept-authority");
    std::fs::rename(&authority, &kept).expect("moved");
    let shown = here.ok("show cluster c0");
    std::fs::remove_dir_all(here.stage.inventory()).expect("it was there");
    std::fs::create_dir(here.stage.inventory()).expect("made");
    std::fs::write(here.stage.inventory().join(".supervised"), "").expect("written");
    assert!(here.ok("list cluster").is_empty(), "it is lost");

    let fetch = format!("fetch --local --data-dir {} 127.0.0.1", here.data());
    here.exits(&format!("{fetch} --dry-run --exit-code"), 10);
    assert!(here.ok("list cluster").is_empty(), "a dry run writes nothing");
    let said = here.ok(&fetch);
    assert!(said.contains("c0-0") && said.contains("running") && said.contains("authority"), "{said}");
    assert_eq!(here.ok("show cluster c0"), shown);
    assert!(here.ok(&fetch).contains("already up to date"));
    assert!(here.ok("data print -n c0 k").contains("\"v\""));
    // Without the authority's key, every command works that needs no new certificate.
    here.ok("deploy --dry-run --exit-code");
    std::fs::rename(&kept, &authority).expect("moved back");
    assert!(here.ok("status --drift --exit-code").contains("no drift"));
    here.ok("status cluster --short");
}
