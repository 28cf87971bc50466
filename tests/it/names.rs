//! Names that only a module of the system's name service knows, as with LDAP, SSSD and systemd: of the user
//! who runs `dkc`, and of hosts. The module is a real one, made here; the program, which is linked
//! statically, must not load it.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};

/// Users and hosts that are in no file.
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

/// A machine that asks the module, with a directory that everybody may write in.
struct Machine {
    dir: tempfile::TempDir,
}

impl Machine {
    fn new() -> Machine {
        let machine = Machine { dir: tempfile::tempdir().unwrap() };
        fs::write(machine.path("module.c"), MODULE).unwrap();
        let made = Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .args([machine.path("libnss_dkctest.so.2"), machine.path("module.c")])
            .output()
            .unwrap();
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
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

    /// A shell line as this user, in which `dkc` is the program; `$HOME` is not set.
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
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{line}: {output:?}");
        said
    }
}

#[test]
fn a_user_whom_only_a_module_or_nobody_knows_works_and_is_named() {
    let machine = Machine::new();
    assert_eq!(machine.ok(54321, "id -un").trim(), "ann", "the module works");
    machine.ok(54321, "dkc register host 10.0.0.1");
    assert!(
        machine.path("ann/.config/dkc/inventory.yaml").exists(),
        "it is in the home that the module names"
    );
    assert!(machine.ok(54321, "dkc audit list -o json").contains("\"ann\""));

    let unknown = machine.run(54322, "dkc list host");
    let said = String::from_utf8_lossy(&unknown.stderr);
    assert!(unknown.status.code() == Some(1) && said.contains("no home directory"), "{unknown:?}");
    machine.ok(54322, "dkc --inventory $PWD/other register host 10.0.0.1");
    assert!(machine.ok(54322, "dkc --inventory $PWD/other audit list -o json").contains("\"uid 54322\""));
}

#[test]
fn a_server_whose_host_only_a_module_knows_is_founded_and_takes_data() {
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
    let said = machine.ok(0, &lines);
    assert!(said.contains("\"k\" => \"v\""), "{said}");
}
