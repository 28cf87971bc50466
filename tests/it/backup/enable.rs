//! A backup node is enabled, changed by a second operator, moved and disabled, on local hosts.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;

use dkc_cluster::backup_node::SECRETS_FILE;

use crate::loopback::Loopback;
use crate::register_app::is_stored_in;
use crate::support::program::preinstall;
use crate::support::shared::free_port;

const SECRET: &str = "T0-hidden-path";

/// Answers every request on the port with a success.
fn serve_webhook(port: u16) {
    let listener = TcpListener::bind(("127.0.0.1", port)).expect("a free port");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.read_exact(&mut [0]);
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
            let _ = stream.read_to_end(&mut Vec::new());
        }
    });
}

#[test]
fn a_backup_is_tested_in_a_directory_whose_path_is_too_long_for_a_socket() {
    let loopback = Loopback::running(1);
    let directory = loopback.stage.state().join("x".repeat(120));
    fs::create_dir(&directory).expect("created");
    loopback.ok("data set greeting hello");
    loopback.ok("backup create -n c0 --yes");
    let tested = loopback
        .stage
        .program()
        .args(["backup", "test", "c0"])
        .env("TMPDIR", &directory)
        .output()
        .expect("run");
    assert!(tested.status.success(), "{}", String::from_utf8_lossy(&tested.stderr));
}

#[test]
fn a_backup_node_is_proved_changed_moved_and_removed() {
    let (loopback, port) = (Loopback::running(1), free_port());
    let says = |line: &str, status: i32, wanted: &str| {
        let text = loopback.exits(line, status);
        assert!(text.contains(wanted) && !text.contains(SECRET), "{line}: {text}");
        text
    };
    let has_secret =
        |node: &Path| fs::read_to_string(node.join(SECRETS_FILE)).expect("secrets").contains(SECRET);
    let (state, server) = (loopback.stage.state(), loopback.pid(0));
    let (place, secrets) = (state.join("place"), loopback.stage.inventory().join("backup-secrets"));
    loopback.ok("data set greeting hello");
    says("backup enable c0", 2, "--to is needed");
    says("backup enable c0 --to relative/place", 2, "absolute path");
    says(&format!("backup enable c0 --webhook {SECRET}"), 2, "needs an https://");
    let enable =
        format!("backup enable c0 --to {} --webhook http://127.0.0.1:{port}/{SECRET}", place.display());
    says(&format!("{enable} --dry-run --exit-code"), 10, "goes on 127.0.0.1");
    assert!(!place.exists() && !secrets.exists());

    let failed = says(&format!("{enable} --yes"), 1, "the webhook has failed");
    assert!(!failed.contains("are enabled"), "{failed}");
    serve_webhook(port);
    says("backup enable c0 --yes", 0, "are enabled");
    loopback.ok(&format!("{enable} --dry-run --exit-code"));
    let url_file = state.join("webhook.txt");
    fs::write(&url_file, format!("\u{feff}http://127.0.0.1:{port}/{SECRET}\r\n")).expect("written");
    loopback.ok(&format!("backup enable c0 --webhook-file {} --dry-run --exit-code", url_file.display()));
    loopback.ok("deploy --dry-run --exit-code");
    says("status slave --short", 0, "running");
    says("stop slave --id 0 --dry-run", 0, "the backups and alerts of c0 pause");
    says("show slave", 0, "backup");
    says("backup verify latest", 0, "1 record");
    says("register pair --id 0 --listen 127.0.0.1:11211", 2, "can have no pair");
    says("modify config -c c0 --reset backup_node", 2, "only backup enable");
    says(&format!("register app shop --on 127.0.0.1 --listen {} --dry-run", free_port()), 0, "adds slave 1");

    // Without its copy of the secrets, this inventory is like a checkout from git.
    fs::remove_dir_all(&secrets).expect("removed");
    assert!(!is_stored_in(&loopback.stage.inventory().join("."), SECRET));
    loopback.ok("modify config -c c0 request_deadline_ms=9000");
    loopback.ok("deploy --yes");
    assert!(has_secret(&loopback.dir("c0-slave0")));

    let other = format!("--inventory {}", state.join("other").display());
    loopback.ok(&format!("{other} register host --local --data-dir {} 127.0.0.1", loopback.data()));
    fs::write(state.join("other/.supervised"), "").expect("written");
    loopback.ok(&format!("{other} fetch 127.0.0.1"));
    says(&format!("{other} backup verify latest"), 0, "1 record");
    let (file, spec) = (state.join("c0.yaml"), loopback.ok("show cluster c0 --spec"));
    fs::write(&file, &spec).expect("written");
    loopback.ok(&format!("{other} apply {} --dry-run --exit-code", file.display()));
    fs::write(&file, spec.replace("test_every: weekly", "test_every: off")).expect("written");
    says(&format!("{other} apply {} --yes", file.display()), 0, "are enabled");
    says("backup enable c0 --keep-daily 3 --yes", 4, "fetch -n c0");
    loopback.ok("fetch -n c0");

    let second = loopback.register_second_host();
    preinstall(&second);
    let moved = says("backup enable c0 --on 127.0.0.2 --keep-daily 3 --yes", 0, "are enabled");
    assert!(
        moved.contains("keeps 3 daily and 5 weekly backups; tests none") && moved.contains("revoke"),
        "{moved}"
    );
    assert!(has_secret(&second.join("c0-slave1")) && !loopback.dir("c0-slave0").exists());

    says("backup disable c0 --yes", 0, "its backups stay");
    assert!(!second.join("c0-slave1").exists() && !is_stored_in(&secrets, SECRET));
    assert!(!loopback.ask(0, r#"{"do":"status"}"#).to_string().contains("backup to "));
    says("backup disable c0", 0, "has no backup node");
    says("backup verify latest", 0, "1 record");
    loopback.ok("deploy --dry-run --exit-code");
    assert_eq!(loopback.pid(0), server);
}
