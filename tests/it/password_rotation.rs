//! A password is rotated while an application keeps its connection.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

use crate::loopback::Loopback;
use crate::support::shared::free_port;

/// An application with one TLS connection. It sends each line of its input, and prints the reply.
const APPLICATION: &str = r#"
import socket, ssl, sys
context = ssl.create_default_context(cafile=sys.argv[2])
stream = context.wrap_socket(socket.create_connection(("127.0.0.1", int(sys.argv[1])), 60), server_hostname="dkc").makefile("rw")
for line in sys.stdin:
    try:
        stream.write(line)
        stream.flush()
        print(stream.readline().strip() or "closed", flush=True)
    except OSError:
        print("closed", flush=True)
"#;

struct Application(Child);

impl Application {
    fn ask(&mut self, line: &str) -> String {
        writeln!(self.0.stdin.as_mut().expect("a pipe"), "{line}").expect("it runs");
        let mut reply = String::new();
        BufReader::new(self.0.stdout.as_mut().expect("a pipe")).read_line(&mut reply).expect("a reply");
        reply.trim().to_owned()
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "needs Python"]
fn both_passwords_work_until_the_old_one_is_dropped() {
    let (loopback, port) = (Loopback::registered(1), free_port());
    let printed = |line: &str| String::from_utf8(loopback.run(line).stdout).expect("text").trim().to_owned();
    loopback.ok("register slave --cluster c0 --host 127.0.0.1");
    let old = printed(&format!(
        "register pair --id 0 --protocol redis --spread --listen 127.0.0.1:{port} --password"
    ));
    loopback.deploy();
    loopback.ok("start cluster -n c0 --yes");
    loopback.ok("start slave --id 0 --yes");
    let connect = |password: &str| {
        let mut python = Command::new("/usr/bin/python3");
        python.args(["-c", APPLICATION, &port.to_string(), &format!("{}/c0-0/tls/ca.pem", loopback.data())]);
        let mut application =
            Application(python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it runs"));
        (application.ask(&format!("AUTH {password}")) == "+OK").then_some(application)
    };
    let mut before = connect(&old).expect("the first password works");

    let new = printed("modify pair --id 0 --password --keep-old-password");
    assert!(!loopback.ok("deploy --yes").contains("are closed"));
    assert_eq!(before.ask("SET k 1"), "+OK");
    let mut after = connect(&new).expect("the new password works");
    assert!(connect(&old).is_some());
    assert!(loopback.ok("show pair -o table").contains("also accepts its old password"));
    assert!(
        loopback
            .exits("modify pair --id 0 --password --keep-old-password", 2)
            .contains("--reset old-password")
    );
    // A description neither shows the rotation nor ends it, and no output has a digest.
    let description = loopback.stage.state().join("cluster.yaml");
    std::fs::write(&description, printed("show cluster c0 --spec")).expect("written");
    loopback.ok(&format!("apply {} --dry-run --exit-code", description.display()));
    assert!(!loopback.ok("status --long -o json").contains("password_sha256"));

    loopback.ok("modify pair --id 0 --reset old-password");
    assert!(loopback.ok("deploy --yes").contains("that use the dropped password are closed"));
    assert_eq!([before.ask("PING"), after.ask("INCR k")], ["closed", ":2"]);
    assert!(connect(&old).is_none());
}
