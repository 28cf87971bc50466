//! Provides an application that writes through a slave, numbers its writes and records the acknowledged ones,
//! and a check that all of those are present afterwards. The functions run it on a host of a lab, and
//! [`Writer`] runs it on loopback.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;

use super::cluster::exchange;
use super::lab::Lab;
use super::wait_for;

/// A shell script that writes on the slave's host. It numbers every write and records the acknowledged ones,
/// and it ends when `/tmp/enough` appears. `$1` is the pause between two writes in seconds, which it spends
/// reading from a pipe that no process writes to.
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

/// Starts an application that writes continuously, but leaves most processor time to the operation under
/// test.
pub fn start_writer(lab: &Lab) {
    start(lab, "0.015");
}

/// Starts an application that writes as fast as the slave answers, for tests of writes that are lost at the
/// worst moment.
pub fn start_fast_writer(lab: &Lab) {
    start(lab, "0");
}

fn start(lab: &Lab, pause: &str) {
    let begin = format!("setsid bash /tmp/writer {pause} </dev/null >/tmp/writer.log 2>&1 &");
    lab.sh("h4", &format!("cat > /tmp/writer <<'END'\n{WRITER}\nEND\n{begin}")).ok();
}

pub fn acknowledged(lab: &Lab) -> Vec<u64> {
    let recorded = std::fs::read_to_string(lab.path_on("h4", "/tmp/acked")).unwrap_or_default();
    recorded.lines().filter_map(|line| line.parse().ok()).collect()
}

pub fn wait_until_acknowledged(lab: &Lab, count: usize) {
    wait_for_writes(count, || acknowledged(lab).len());
}

/// `so_far` returns the number of acknowledged writes.
fn wait_for_writes(count: usize, so_far: impl Fn() -> usize) {
    wait_for(&format!("{count} acknowledged writes"), Duration::from_secs(120), || {
        (so_far() >= count).then_some(())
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
pub fn assert_acknowledged_writes_present(lab: &Lab) {
    assert_all_present(&acknowledged(lab), |question| exchange(lab, "h4", 11211, question));
}

/// `send` sends text to the slave and returns its replies.
#[track_caller]
fn assert_all_present(acked: &[u64], send: impl Fn(&str) -> String) {
    assert!(acked.len() >= 100, "only {} writes were acknowledged: the test proves nothing", acked.len());
    let mut found = BTreeMap::new();
    for part in acked.chunks(1000) {
        let mut question = String::new();
        part.iter().for_each(|n| question.push_str(&format!("get w:{n}\r\n")));
        question.push_str("quit\r\n");
        let output = send(&question);
        let mut lines = output.lines();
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

/// The pause between two writes, which leaves the processors to the operation under test.
const WRITE_PAUSE: Duration = Duration::from_millis(15);
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// The writer reconnects if a reply takes longer than this.
const REPLY_MAX: Duration = Duration::from_secs(20);

/// A thread that writes through a memcached pair on loopback until it is ended or dropped.
pub struct Writer {
    port: u16,
    progress: Arc<Progress>,
    thread: Option<JoinHandle<()>>,
}

/// The state that the test shares with the writer's thread.
#[derive(Default)]
struct Progress {
    should_end: AtomicBool,
    acknowledged: Mutex<Vec<u64>>,
    refused: Mutex<Vec<String>>,
}

impl Writer {
    pub fn start(port: u16) -> Writer {
        Writer::start_with_pause(port, WRITE_PAUSE)
    }

    /// Writes as fast as the slave answers, for tests of writes that are lost at the worst moment.
    pub fn start_fast(port: u16) -> Writer {
        Writer::start_with_pause(port, Duration::ZERO)
    }

    fn start_with_pause(port: u16, pause: Duration) -> Writer {
        let progress = Arc::new(Progress::default());
        let shared = Arc::clone(&progress);
        let thread = Some(thread::spawn(move || keep_writing(port, pause, &shared)));
        Writer { port, progress, thread }
    }

    /// Waits until `count` more writes are acknowledged.
    pub fn wait_for_more(&self, count: usize) {
        let so_far = || self.progress.acknowledged.lock().len();
        wait_for_writes(so_far() + count, so_far);
    }

    /// Ends the writer, and asserts that every acknowledged write is readable through the slave. Returns the
    /// replies that refused a write.
    #[track_caller]
    pub fn end_and_verify(mut self) -> Vec<String> {
        self.progress.should_end.store(true, Ordering::Relaxed);
        self.thread.take().expect("a thread").join().expect("the writer ends");
        let acknowledged = self.progress.acknowledged.lock().clone();
        assert_all_present(&acknowledged, |question| super::exchange(self.port, question));
        self.progress.refused.lock().clone()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.progress.should_end.store(true, Ordering::Relaxed);
    }
}

fn keep_writing(port: u16, pause: Duration, progress: &Progress) {
    let mut number = 0;
    while !progress.should_end.load(Ordering::Relaxed) {
        // The tests stop and kill the slave, so a lost connection is no failure.
        if write_on_one_connection(port, pause, progress, &mut number).is_err() {
            thread::sleep(RECONNECT_PAUSE);
        }
    }
}

/// `number` is the number of the last write that was sent.
fn write_on_one_connection(
    port: u16,
    pause: Duration,
    progress: &Progress,
    number: &mut u64,
) -> io::Result<()> {
    let stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(REPLY_MAX))?;
    let mut stream = BufReader::new(stream);
    while !progress.should_end.load(Ordering::Relaxed) {
        *number += 1;
        let value = number.to_string();
        let request = format!("set w:{value} 0 0 {}\r\n{value}\r\n", value.len());
        stream.get_mut().write_all(request.as_bytes())?;
        let mut reply = String::new();
        stream.read_line(&mut reply)?;
        match reply.strip_suffix("\r\n") {
            Some("STORED") => progress.acknowledged.lock().push(*number),
            Some(refusal) => progress.refused.lock().push(format!("{value} {refusal}")),
            None => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
        thread::sleep(pause);
    }
    Ok(())
}
