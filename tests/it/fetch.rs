//! Tests that `fetch` rebuilds a working inventory from the data on the nodes after the inventory is lost.

use crate::loopback::Loopback;

#[test]
fn an_inventory_that_was_lost_is_rebuilt_and_works() {
    let loopback = Loopback::registered(2);
    loopback.ok("modify cluster -n c0 --config log_level=warn");
    loopback.deploy();
    loopback.ok("start cluster -n c0 --yes");
    loopback.ok("data set -n c0 k v");
    let authority = loopback.stage.inventory().join("authority");
    let kept = loopback.stage.state().join("kept-authority");
    std::fs::rename(&authority, &kept).expect("moved");
    let shown = loopback.ok("show cluster c0");
    std::fs::remove_dir_all(loopback.stage.inventory()).expect("it was there");
    std::fs::create_dir(loopback.stage.inventory()).expect("made");
    std::fs::write(loopback.stage.inventory().join(".supervised"), "").expect("written");
    assert!(loopback.ok("list cluster").is_empty(), "it is lost");

    let fetch = format!("fetch --local --data-dir {} 127.0.0.1", loopback.data());
    loopback.exits(&format!("{fetch} --dry-run --exit-code"), 10);
    assert!(loopback.ok("list cluster").is_empty(), "a dry run writes nothing");
    let output = loopback.ok(&fetch);
    assert!(
        output.contains("c0-0") && output.contains("running") && output.contains("authority"),
        "{output}"
    );
    assert_eq!(loopback.ok("show cluster c0"), shown);
    assert!(loopback.ok(&fetch).contains("already up to date"));
    assert!(loopback.ok("data print -n c0 k").contains("\"v\""));
    // Without the authority's key, every command works that needs no new certificate.
    loopback.ok("deploy --dry-run --exit-code");
    std::fs::rename(&kept, &authority).expect("moved back");
    assert!(loopback.ok("status --drift --exit-code").contains("no drift"));
    loopback.ok("status cluster --short");
}
