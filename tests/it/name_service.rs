//! Tests user names and host names that only a module of the system's name service knows, as with LDAP, SSSD
//! and systemd. The test builds a real module, which the statically linked `dkc` must not load. It also tests
//! names that only the operator's SSH configuration knows.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Command, Output};

use crate::loopback::Loopback;
use crate::support::Ran;

/// The source of a name service module, with users and hosts that no file lists.
const MODULE: &str = r#"
#include <arpa/inet.h>
#include <errno.h>
#include <netdb.h>
#include <nss.h>
#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* As modules have them: it is these that a static program cannot give them. */
static __thread int asked;

enum nss_status _nss_dkctest_getpwuid_r(uid_t uid, struct passwd *user, char *buffer, size_t length, int *error) {
    asked++;
    if (uid != 54321) return NSS_STATUS_NOTFOUND;
    user->pw_name = "ann"; user->pw_passwd = "x"; user->pw_uid = user->pw_gid = uid;
    snprintf(buffer, length, "%s", getenv("HOME_OF_ANN"));
    user->pw_gecos = ""; user->pw_dir = buffer; user->pw_shell = "/bin/sh";
    return NSS_STATUS_SUCCESS;
}

enum nss_status _nss_dkctest_gethostbyname4_r(const char *name, struct gaih_addrtuple **found, char *buffer, size_t length,
                                              int *error, int *host_error, int32_t *ttl) {
    asked++;
    if (strcmp(name, "node.of-a-module")) { *host_error = HOST_NOT_FOUND; return NSS_STATUS_NOTFOUND; }
    struct gaih_addrtuple *one = *found ? *found : (struct gaih_addrtuple *) buffer;
    memset(one, 0, sizeof *one);
    one->name = "node.of-a-module"; one->family = AF_INET; one->addr[0] = htonl(INADDR_LOOPBACK);
    *found = one;
    return NSS_STATUS_SUCCESS;
}
"#;

/// A machine that uses the module, and has a world-writable directory.
struct Machine {
    dir: tempfile::TempDir,
}

impl Machine {
    fn new() -> Machine {
        let machine = Machine { dir: tempfile::tempdir().unwrap() };
        fs::write(machine.path("module.c"), MODULE).unwrap();
        let created = Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .args([machine.path("libnss_dkctest.so.2"), machine.path("module.c")])
            .output()
            .unwrap();
        assert!(created.status.success(), "{}", String::from_utf8_lossy(&created.stderr));
        let services =
            "passwd: files dkctest\ngroup: files dkctest\nhosts: files dkctest [NOTFOUND=return] dns\n";
        fs::write(machine.path("nsswitch.conf"), services).unwrap();
        let open = Command::new("chmod").args(["-R", "a+rwX"]).arg(machine.dir.path()).status();
        assert!(open.unwrap().success());
        machine
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs a shell command as this user, with `dkc` referring to the program under test. `$HOME` is not set.
    fn run(&self, uid: u32, line: &str) -> Output {
        let program = self.path("dkc");
        if !program.exists() {
            fs::copy(env!("CARGO_BIN_EXE_dkc"), &program).unwrap();
        }
        let script = "mount --bind \"$0/nsswitch.conf\" /etc/nsswitch.conf && cd \"$0\" && \
                      exec setpriv --reuid \"$1\" --regid \"$1\" --clear-groups env LD_LIBRARY_PATH=\"$0\" sh -c \"$2\"";
        Command::new("unshare")
            .args(["--mount", "sh", "-c", script])
            .arg(self.dir.path())
            .args([&uid.to_string(), line])
            .env_clear()
            .env("PATH", format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", self.dir.path().display()))
            .env("HOME_OF_ANN", self.path("ann"))
            .output()
            .unwrap()
    }

    #[track_caller]
    fn ok(&self, uid: u32, line: &str) -> String {
        let output = self.run(uid, line);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{line}: {output:?}");
        text
    }
}

#[test]
#[ignore = "needs root"]
fn the_audit_log_names_an_nss_user_by_name_and_an_unknown_user_by_uid() {
    let machine = Machine::new();
    assert_eq!(machine.ok(54321, "id -un").trim(), "ann", "the module works");
    machine.ok(54321, "dkc register host 10.0.0.1");
    assert!(
        machine.path("ann/.config/dkc/inventory.yaml").exists(),
        "it is in the home that the module names"
    );
    assert!(machine.ok(54321, "dkc audit list -o json").contains("\"ann\""));

    let unknown = machine.run(54322, "dkc list host");
    let output = String::from_utf8_lossy(&unknown.stderr);
    assert!(unknown.status.code() == Some(1) && output.contains("no home directory"), "{unknown:?}");
    machine.ok(54322, "dkc --inventory $PWD/other register host 10.0.0.1");
    assert!(machine.ok(54322, "dkc --inventory $PWD/other audit list -o json").contains("\"uid 54322\""));
}

#[test]
#[ignore = "needs root"]
fn a_server_whose_host_name_needs_an_nss_module_bootstraps_and_stores_data() {
    let machine = Machine::new();
    let port = crate::support::shared::free_port();
    let lines = format!(
        "export DKC_INVENTORY=$PWD/inventory HOME=$PWD
         set -e
         dkc register host --local --data-dir $PWD/data node.of-a-module
         : >$DKC_INVENTORY/.supervised
         dkc register cluster -n c0 --replicas 1 --tablets 1 node.of-a-module:{port}
         trap 'dkc stop cluster -n c0 --yes --confirm c0 >&2' EXIT
         dkc deploy --yes
         dkc start cluster -n c0 --yes
         dkc data set -n c0 k v
         dkc data print -n c0 k"
    );
    let output = machine.ok(0, &lines);
    assert!(output.contains("\"k\" => \"v\""), "{output}");
}

#[test]
#[ignore = "needs ssh"]
fn an_ssh_alias_gives_its_user_and_is_refused_as_the_name_of_a_server() {
    let loopback = Loopback::running(1);
    let home = tempfile::tempdir().unwrap();
    let config = "Host db4.invalid db5.invalid db6.invalid\n  HostName 127.0.0.4\n\
                  Host db5.invalid db6.invalid plain.invalid\n  User ann\n";
    fs::create_dir(home.path().join(".ssh")).unwrap();
    fs::write(home.path().join(".ssh/config"), config).unwrap();
    fs::set_permissions(home.path().join(".ssh/config"), fs::Permissions::from_mode(0o600)).unwrap();
    // This `getent` knows no name, so that the test does not wait for a DNS server.
    fs::write(home.path().join("getent"), "#!/bin/sh\nexit 2\n").unwrap();
    fs::set_permissions(home.path().join("getent"), fs::Permissions::from_mode(0o755)).unwrap();
    let path = format!("{}:{}", home.path().display(), std::env::var("PATH").unwrap());
    let dkc = |line: &str| {
        let mut program = loopback.stage.program();
        let output =
            program.env("HOME", home.path()).env("PATH", &path).args(line.split(' ')).output().unwrap();
        Ran::of(format!("dkc {line}"), &output)
    };

    // The host is local, so the shell reaches it without resolving its name, as it does through an alias.
    dkc(&format!("register host --local --data-dir {}-2 db4.invalid", loopback.data())).ok();
    dkc("check host").says("cannot take a server: its name is unknown on 127.0.0.1");
    let advice = "modify host db4.invalid --address 127.0.0.4";
    let port = crate::support::shared::free_port();
    for verb in ["grow -n c0 --dry-run", "replace -n c0 --no 0 --yes --address"] {
        let line = format!("{verb} db4.invalid:{port}");
        dkc(&line).exits(4).says("the name db4.invalid is unknown on 127.0.0.1").says(advice);
    }
    assert_eq!(loopback.ok("status cluster --short").trim(), "c0: running");
    dkc("register cluster -n c1 --replicas 1 db4.invalid").ok();
    dkc("deploy -n c1 --yes").exits(4).says(advice);
    dkc(advice).ok();
    dkc("deploy -n c1 --dry-run").ok();

    dkc("register host db5.invalid plain.invalid").ok().says("db5.invalid: registered with user ann");
    dkc("register host --user dkc db6.invalid").ok();
    let of_ann = loopback.ok("list host --user ann");
    let found = ["db5.invalid", "db6.invalid", "plain.invalid"].map(|host| of_ann.contains(host));
    assert_eq!(found, [true, false, false], "{of_ann}");
}
