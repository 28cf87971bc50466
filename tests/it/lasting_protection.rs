//! Tests that a protection ends only when the operator says so, and that a replaced credential ends at once.

use crate::applications::{LIMIT, slaves};
use crate::backup::client::Client;
use crate::backup::point_in_time::Follower;
use crate::loopback::Loopback;
use crate::support::wait_for;
use crate::true_answers::last;

#[test]
fn a_place_with_an_encrypted_backup_stays_encrypted() {
    let loopback = Loopback::running(1);
    loopback.ok("data set -n c0 card 4111");
    let said = loopback.ok(&format!("backup key {}", loopback.stage.state().join("key.txt").display()));
    let recipient = said.split_whitespace().find(|word| word.starts_with("age1")).expect("a recipient");
    let place = loopback.stage.state().join("place");
    let is_encrypted = |name: &str, options: &str| {
        loopback.ok(&format!("backup create -n c0 --yes --to {} --name {name} {options}", place.display()));
        std::fs::read_to_string(place.join(name).join("manifest.json")).unwrap().contains(recipient)
    };
    assert!(!is_encrypted("first", "") && is_encrypted("second", &format!("--encrypt-to {recipient}")));
    assert!(
        is_encrypted("third", "") && !is_encrypted("chosen", "--unencrypted") && is_encrypted("fifth", "")
    );

    let changes = place.join("c0.changes");
    let follower = Follower::start(&loopback, &format!("--to {}", place.display()));
    let is_segment = |file: &std::fs::DirEntry| !file.file_name().to_string_lossy().contains("part");
    let segment =
        wait_for("a segment", LIMIT, || std::fs::read_dir(&changes).ok()?.flatten().find(is_segment));
    follower.stop();
    assert!(std::fs::read(segment.path()).unwrap().windows(18).any(|it| it == b"age-encryption.org"));
    let plan = loopback.dkc(&format!("backup enable c0 --to {} --dry-run", place.display()));
    plan.ok().says("encrypting to the keys of");
    let file = loopback.stage.state().join("c0.yaml");
    let section = format!("backup:\n  host: 127.0.0.1\n  to: {}\n", place.display());
    let described = loopback.dkc("export c0").ok().stdout.replace("backup: off\n", "");
    std::fs::write(&file, described + &section).unwrap();
    loopback.dkc(&format!("apply {} --dry-run", file.display())).ok().says("encrypting to the keys of");
}

#[test]
fn a_new_password_ends_the_old_ones_and_removing_one_needs_the_word() {
    let loopback = Loopback::registered(1);
    let [port] = slaves(&loopback, [("c0", "default")]);
    let set = |options: &str| {
        let password = loopback.dkc(&format!("data user set -n c0 web on --password {options}")).ok().stdout;
        let login = format!("auth web {}", password.trim());
        wait_for("the password", LIMIT, || (last(&mut Client::to(&port), &login) == "OK").then_some(()));
        login
    };
    let is_valid = |login: &String| last(&mut Client::to(&port), login) == "OK";
    let earlier = [set(""), set("--keep-old-password")];
    assert!(earlier.iter().all(is_valid));
    set("");
    assert!(!earlier.iter().any(is_valid));

    loopback.dkc("tls rotate -n c0 --yes").exits(4).says("old keys would stay valid");
    let mut connected = Client::to(&port);
    loopback.dkc("tls rotate -n c0 --overlap --yes").ok().says("for earlier certificates of slave 0");
    assert_eq!(last(&mut connected, "set k v"), "OK");

    let modify = format!("modify pair --id 0 --listen 127.0.0.1:{port}");
    loopback.ok(&format!("{modify} --password"));
    loopback.ok("deploy --yes");
    loopback.dkc("tls rotate -n c0 --ca --dry-run").ok().says("applications that use TLS cannot connect");
    loopback.ok(&format!("{modify} --reset password"));
    loopback.dkc("deploy --yes").exits(5).says("serves default without a password");
}

#[test]
fn a_script_names_its_namespace_if_the_prompt_would_use_another() {
    let loopback = Loopback::running(1);
    loopback.ok("--yes -c 'data set k v; register slave -n c0 --host 127.0.0.1 --id 0'");
    let register = "register pair --id 0 --protocol redis --namespace shop --listen 127.0.0.1";
    loopback.ok(&format!("{register}:6399 --one-slot"));
    loopback.dkc(&format!("{register}:6398")).exits(2).says("needs --one-slot or --spread");
    loopback.dkc("data set k w").exits(2).says("could mean {shop} or default");
    loopback.dkc("-c 'use namespace default; data print k'").ok().says("\"v\"");
}
