//! An application that writes through a slave, numbers every write and notes each that was acknowledged; and
//! the question afterwards whether all of them are there.

use std::collections::BTreeMap;
use std::time::Duration;

use super::cluster::talk;
use super::lab::Lab;
use super::wait_for;

/// A writer on the slave's host, in the shell's own words: numbers every write and notes each that was
/// acknowledged. It ends when `/tmp/enough` appears. `$1` is its pause between two writes in seconds, which
/// it spends in reading from a pipe that nobody writes to.
const WRITER: &str = r#"
n=0
trap '' PIPE
exec 4<> <(:)
connect() { until exec 3<>/dev/tcp/127.0.0.1/11211; do sleep 0.1; done 2>/dev/null; }
connect
while [ ! -e /tmp/enough ]; do
  n=$((n + 1))
  printf 'set w:%s 0 0 %s\r\n%s\r\n' "$n" "${#n}" "$n" >&3 || connect
  if read -r -t 20 answer <&3; then
    case $answer in STORED*) echo "$n" >> /tmp/acked ;; *) echo "$n $answer" >> /tmp/refused ;; esac
  else connect; fi
  [ "$1" = 0 ] || read -r -t "$1" -u 4
done
touch /tmp/ended
"#;

/// An application that always writes, and leaves the processors to what the test is about.
pub fn start_writer(lab: &Lab) {
    start(lab, "0.015");
}

/// One that writes as fast as it is answered, for tests of what is lost at the worst moment.
pub fn start_fast_writer(lab: &Lab) {
    start(lab, "0");
}

fn start(lab: &Lab, pause: &str) {
    let begin = format!("setsid bash /tmp/writer {pause} </dev/null >/tmp/writer.log 2>&1 &");
    lab.sh("h4", &format!("cat > /tmp/writer <<'END'\n{WRITER}\nEND\n{begin}")).ok();
}

pub fn acknowledged(lab: &Lab) -> Vec<u64> {
    let noted = std::fs::read_to_string(lab.path_on("h4", "/tmp/acked")).unwrap_or_default();
    noted.lines().filter_map(|line| line.parse().ok()).collect()
}

pub fn wait_until_acknowledged(lab: &Lab, count: usize) {
    wait_for(&format!("{count} acknowledged writes"), Duration::from_secs(120), || {
        (acknowledged(lab).len() >= count).then_some(())
    });
}

pub fn end_writer(lab: &Lab) {
    lab.sh("h4", "touch /tmp/enough").ok();
    wait_for("the writer to end", Duration::from_secs(60), || {
        lab.path_on("h4", "/tmp/ended").exists().then_some(())
    });
}

/// Every acknowledged write must be readable through the slave.
#[track_caller]
pub fn all_acknowledged_are_there(lab: &Lab) {
    let acked = acknowledged(lab);
    assert!(acked.len() >= 100, "only {} writes were acknowledged: the test proves nothing", acked.len());
    let mut found = BTreeMap::new();
    for part in acked.chunks(1000) {
        let mut question = String::new();
        part.iter().for_each(|n| question.push_str(&format!("get w:{n}\r\n")));
        question.push_str("quit\r\n");
        let said = talk(lab, "h4", 11211, &question);
        let mut lines = said.lines();
        while let Some(line) = lines.next() {
            if let Some(key) = line.strip_prefix("VALUE w:") {
                let number: u64 = key.split(' ').next().unwrap().parse().unwrap();
                found.insert(number, lines.next().unwrap_or_default().to_owned());
            }
        }
    }
    let lost: Vec<&u64> = acked.iter().filter(|n| found.get(n) != Some(&n.to_string())).collect();
    assert!(lost.is_empty(), "{} of {} acknowledged writes are lost: {lost:?}", lost.len(), acked.len());
}
