//! Applications with the usual clients of both protocols, which work beside a slave for as long as a test
//! lasts and notice nothing.

use std::time::Duration;

use super::lab::Lab;
use super::wait_for;

const PROGRAM: &str = include_str!("../../clients/load.py");
/// Its process, and then how it ended, are in files beside it. The program is Debian's, which has the
/// packages.
const RUN: &str =
    "/usr/bin/python3 /tmp/load.py 11211 6379 & echo $! >/tmp/load.pid; wait $!; echo $? >/tmp/load.status";

/// The slave on h4 speaks both protocols.
pub fn start_load(lab: &Lab) {
    let begin = format!("setsid sh -c '{RUN}' </dev/null >/tmp/load.log 2>&1 &");
    lab.sh("h4", &format!("cat >/tmp/load.py <<'PYTHON'\n{PROGRAM}PYTHON\n{begin}")).ok();
}

/// Ends them: there was neither an error nor a wrong answer.
#[track_caller]
pub fn load_noticed_nothing(lab: &Lab) {
    lab.sh("h4", "kill $(cat /tmp/load.pid); true").ok();
    wait_for("the applications to end", Duration::from_secs(60), || {
        (lab.sh("h4", "test -s /tmp/load.status").status == 0).then_some(())
    });
    lab.sh("h4", "cat /tmp/load.log; exit $(cat /tmp/load.status)").ok();
}
