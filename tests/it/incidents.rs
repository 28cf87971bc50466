//! Tests incident response. The first screen of `status` says what is wrong and what to type, and typing that
//! makes the cluster healthy.

use std::time::Duration;

use crate::support::cluster::{bootstrapped, crash};
use crate::support::lab::Lab;
use crate::support::manual::is_in_the_manual;
use crate::support::wait_for;

/// The size of a small terminal, such as an operator on call may have.
const ROWS: usize = 24;
const COLUMNS: u16 = 80;
/// The most commands that may be needed from the diagnosis on the screen to a healthy cluster.
const COMMANDS_MAX: usize = 2;
const LIMIT: Duration = Duration::from_secs(60);
const WELL: &str = "c0 is serving, and tolerates 1 more failure\n";

/// Returns the first screen of the output of `status`.
fn screen(lab: &Lab) -> String {
    let mut terminal = lab.terminal_wide(COLUMNS, &["status"]);
    terminal.ends();
    terminal.screen().lines().take(ROWS).map(|line| format!("{}\n", line.trim_end())).collect()
}

/// Returns the advice that follows each arrow, with wrapped lines joined.
fn remedies(screen: &str) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    let mut is_remedy = false;
    for line in screen.lines() {
        match (line.strip_prefix("    → "), line.strip_prefix("      ")) {
            (Some(first_line), _) => found.push(first_line.to_owned()),
            (None, Some(rest)) if is_remedy => found.last_mut().unwrap().push_str(&format!(" {rest}")),
            _ => {
                is_remedy = false;
                continue;
            }
        }
        is_remedy = true;
    }
    found
}

fn first_remedy(screen: &str) -> Option<String> {
    remedies(screen).into_iter().find(|remedy| !remedy.starts_with("logs"))
}

/// Runs the advised commands in order until nothing is left to do. The test itself does the tasks that no
/// command can do. It skips advice to read a log, because it has killed the process itself.
#[track_caller]
fn follow_advice_until_healthy(lab: &Lab, causes: &[&str], manual_fixes: &[(&str, &dyn Fn())]) {
    let mut shown = String::new();
    wait_for(&format!("{causes:?} on the screen"), LIMIT, || {
        shown = screen(lab);
        causes.iter().all(|cause| shown.contains(cause)).then_some(())
    });
    println!("{shown}");
    causes.iter().for_each(|cause| is_in_the_manual(cause));
    let mut typed = 0;
    while let Some(remedy) = first_remedy(&shown) {
        match manual_fixes.iter().find(|(task, _)| remedy.starts_with(task)) {
            Some((_, task)) => task(),
            None => {
                typed += 1;
                assert!(typed <= COMMANDS_MAX, "{remedy} would be command {typed}:\n{shown}");
                lab.dkc(&format!("{remedy} --yes")).ok();
            }
        }
        println!("→ {remedy}");
        // Servers need a moment to reconnect. Any advice that remains afterwards still has to be followed.
        wait_for("another screen", LIMIT, || {
            let now = screen(lab);
            (first_remedy(&now).as_ref() != Some(&remedy)).then(|| shown = now)
        });
    }
    wait_for("c0 to be whole", LIMIT, || (lab.dkc("status --quiet").status == 0).then_some(()));
}

/// Reissues a node's certificate with an expiry date in the past, signed by the cluster's authority.
fn expire_certificate(lab: &Lab, host: &str, node: &str) {
    let file = format!("{node}/tls/node.pem");
    let now = lab.sh(host, &format!("cat {file}")).ok().stdout;
    let sign = r#"
cd "$(mktemp -d)" && cat > old.pem && touch index && echo 70 > serial
printf '[ca]\ndefault_ca=own\n[own]\ndatabase=index\nserial=serial\nnew_certs_dir=.\ndefault_md=sha256\npolicy=any\ncopy_extensions=copyall\n[any]\n' > own.cnf
openssl x509 -x509toreq -in old.pem -signkey old.pem -copy_extensions copyall -out request.pem
openssl ca -batch -notext -config own.cnf -cert /root/inventory/authority/c0/ca.pem -keyfile /root/inventory/authority/c0/ca.key \
    -in request.pem -startdate 20200101000000Z -enddate 20210101000000Z -out new.pem
cat new.pem; openssl pkey -in old.pem"#;
    let expired = lab.sh("admin", &format!("{{ {sign}\n}} <<'END'\n{now}\nEND")).ok().stdout;
    assert!(expired.contains("CERTIFICATE") && expired.contains("PRIVATE KEY"), "{expired}");
    lab.sh(host, &format!("cat > {file} <<'END'\n{expired}\nEND")).ok();
}

#[test]
#[ignore = "needs root for a lab"]
fn status_shows_the_cause_and_the_fix_of_each_incident_on_its_first_screen() {
    let lab = bootstrapped(4, &[2]);
    assert!(screen(&lab).starts_with(WELL), "{}", screen(&lab));
    let no_fixes: &[(&str, &dyn Fn())] = &[];

    // A full disk counts as a failure. Together with a frozen server, that is one failure too many.
    lab.run(&["filldisk", "h1"]).ok();
    lab.run(&["freeze", "h3"]).ok();
    let causes = [
        "c0 refuses writes, because only 1 of 3 servers can accept writes",
        "No.0: refuses writes: its disk is full",
        "No.2: 10.77.0.13 hangs: its ssh port opens, but sshd is silent",
    ];
    let clear = || drop(lab.run(&["cleardisk", "h1"]).ok());
    // `status` reports a host without power as switched off.
    let power_cycle = || {
        lab.run(&["kill", "h3"]).ok();
        let off = "No.2: 10.77.0.13 does not answer: it is off or disconnected";
        wait_for(off, LIMIT, || screen(&lab).contains(off).then_some(()));
        assert!(remedies(&screen(&lab))[0].starts_with("switch 10.77.0.13 on"));
        lab.run(&["boot", "h3"]).ok();
    };
    let tasks: [(&str, &dyn Fn()); 2] =
        [("free space below /var/lib/dkc on 10.77.0.11", &clear), ("restart 10.77.0.13", &power_cycle)];
    follow_advice_until_healthy(&lab, &causes, &tasks);

    lab.run(&["cut", "h4", "h1"]).ok();
    let heal = || drop(lab.run(&["heal"]).ok());
    let causes = ["slave 0: cut off from server 0, which runs"];
    let reply = lab.dkc("check slave --id 0");
    assert!(!reply.stdout.contains("nothing listens"), "{}", reply.stdout);
    follow_advice_until_healthy(
        &lab,
        &causes,
        &[("allow connections from 10.77.0.14 to 10.77.0.11:8020", &heal)],
    );

    let slave = "/var/lib/dkc/c0-slave0";
    lab.sh("h4", &format!("sed -i 's/^version: .*/version: soon/' {slave}/node.yaml")).ok();
    crash(&lab, "h4", "c0-slave0");
    let causes = ["requests through slave 0 fail", "slave 0: does not run: node.yaml:2:10: version:"];
    follow_advice_until_healthy(&lab, &causes, no_fixes);

    lab.sh("h4", &format!("rm {slave}/tls/node.pem")).ok();
    crash(&lab, "h4", "c0-slave0");
    follow_advice_until_healthy(&lab, &["slave 0: does not run: it has no readable certificate"], no_fixes);

    expire_certificate(&lab, "h4", slave);
    crash(&lab, "h4", "c0-slave0");
    follow_advice_until_healthy(&lab, &["its certificate has expired"], no_fixes);

    // Test this under systemd, and with dkcd's own supervisor.
    lab.sh("h2", "rm /var/lib/dkc/c0-1/node.yaml").ok();
    crash(&lab, "h2", "c0-1");
    follow_advice_until_healthy(&lab, &["No.1: does not run: its node.yaml is gone"], no_fixes);

    lab.sh("h3", "sed -i 's/^\\( *listen: 10.77.0.13:\\)8020/\\18999/' /var/lib/dkc/c0-2/node.yaml").ok();
    crash(&lab, "h3", "c0-2");
    follow_advice_until_healthy(
        &lab,
        &["No.2: listens on 10.77.0.13:8999 instead of its registered address"],
        no_fixes,
    );

    for times in ["was killed once", "was killed 2 times"] {
        crash(&lab, "h1", "c0-0");
        wait_for(times, LIMIT, || screen(&lab).contains(&format!("No.0: {times}")).then_some(()));
    }
    let remedy = remedies(&screen(&lab)).remove(0);
    lab.dkc(&remedy).ok().says("SIGKILL");
}
