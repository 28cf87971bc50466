//! Tests that a new cluster fits its hosts, and that the operator's values win.

use std::path::Path;

use crate::loopback::Loopback;
use crate::support::program::preinstall;

/// Runs a line as if every host had this size.
#[track_caller]
fn says(loopback: &Loopback, size: &str, line: &str, status: i32, text: &str) {
    let output = loopback.stage.program().env("DKC_HOST_SIZE", size).args(line.split(' ')).output().unwrap();
    let all = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.code() == Some(status) && all.contains(text), "{line}: {}\n{all}", output.status);
}

#[test]
fn a_new_cluster_fits_its_hosts_and_then_keeps_its_sizes() {
    let (loopback, large) = (Loopback::bare(2), "16,16GiB");
    let [first, second] = [0, 1].map(|number| format!("127.0.0.1:{}", loopback.port(number)));
    preinstall(Path::new(&loopback.data()));
    let launch = format!("launch cluster -n c0 --servers 1 --from all --port {} --dry-run", loopback.port(0));
    says(&loopback, large, &launch, 0, "15 worker threads, 8 tablets");
    says(&loopback, large, &format!("{launch} --tablets 3"), 0, "15 worker threads, 3 tablets");
    loopback.ok(&format!("register cluster -n c0 --tablets 3 {first}"));
    says(&loopback, large, "deploy --dry-run", 0, "15 worker threads, 3 tablets");
    loopback.ok("unregister cluster -n c0");

    loopback.ok("register config -n prod connections_max=500 worker_threads=7");
    loopback.ok(&format!("register cluster -n c0 --replicas 1 --config prod {first}"));
    says(&loopback, large, "deploy --yes", 0, "connections_max=500 memory_bytes=4GiB");
    let file = std::fs::read_to_string(loopback.dir("c0-0").join("node.yaml")).unwrap();
    assert!(file.contains("memory_bytes: 4294967296") && file.contains("tablets: 4"), "{file}");
    assert!(file.contains("fitted_parameters: "), "{file}");
    says(&loopback, "2,2GiB", "deploy --dry-run --exit-code", 0, "");
    loopback.ok("start cluster -n c0 --yes");
    let threads = std::fs::read_dir(format!("/proc/{}/task", loopback.pid(0))).unwrap().flatten();
    let names = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
    assert!(names.filter(|name| name.starts_with("tokio")).count() >= 7);

    says(&loopback, "16,64GiB", "check cluster -n c0", 0, "modify config -c c0 memory_bytes=8GiB");
    says(&loopback, "2,2GiB", "check cluster -n c0", 0, "may run out of memory");
    let grow = format!("grow -n c0 {second} --dry-run");
    says(&loopback, "2,4GiB", &grow, 4, "modify config -c c0 memory_bytes=512MiB");
    says(&loopback, "2,4GiB", &format!("{grow} --skip-checks"), 0, "may run out of memory");

    let (path, description) = (loopback.stage.state().join("c0.yaml"), loopback.ok("show cluster c0 --spec"));
    assert!(!description.contains("memory_bytes"), "{description}");
    std::fs::write(&path, description).unwrap();
    loopback.ok(&format!("apply {} --dry-run --exit-code", path.display()));

    loopback.ok("modify config -n prod memory_bytes=3GiB");
    says(&loopback, "2,4GiB", &grow, 0, "c0 has memory_bytes=3GiB");
}
