//! A memcached application and a Sentinel client run from one description, through the loss of their host and
//! of the whole cluster.

use crate::clients::PYTHON;
use crate::recover::word;
use crate::support::lab::Lab;

const PASSWORD: &str = "kept-in-the-secret-store";
const DESCRIPTION: &str = r#"cluster: c0
replicas: 1
servers: [h1]
hosts:
  h1: {accept_new: true}
  h2: {accept_new: true}
  h3: {accept_new: true}
apps:
  wiki: {hosts: [h2], protocol: memcached, quota: "64MiB:lru"}
  jobs: {hosts: [h2], sentinel: mymaster, password: {file: secrets/jobs}}
"#;
/// The configuration of both applications, which never changes. Each run counts itself in both.
const CLIENTS: &str = r#"
import sys
from pymemcache.client.base import Client
from redis.sentinel import Sentinel

login = {"password": sys.argv[1]}
jobs = Sentinel([("127.0.0.1", 21078)], sentinel_kwargs=login).master_for("mymaster", db=2, **login)
wiki = Client(("127.0.0.1", 22184), default_noreply=False)
wiki.add("runs", "0")
print(jobs.incr("runs"), wiki.incr("runs", 1))
"#;

#[test]
#[ignore = "needs root for a lab"]
fn applications_keep_their_configuration_on_a_new_host_and_in_a_rebuilt_cluster() {
    let lab = Lab::up(3, &[]);
    let save = |path: &str, text: &str| {
        lab.on("admin", &["sh", "-c", r#"mkdir -p /root/secrets && printf %s "$1" > "$0""#, path, text]).ok();
    };
    let run_on = |host: &str| lab.on(host, &[PYTHON, "-c", CLIENTS, PASSWORD]).ok();
    save("/root/secrets/jobs", PASSWORD);
    save("/root/c0.yaml", DESCRIPTION);
    lab.dkc("apply /root/c0.yaml --yes").ok().says("jobs connects to 127.0.0.1:21078").never_says(PASSWORD);
    run_on("h2").says("1 1");

    lab.run(&["kill", "h2"]).ok();
    lab.dkc("status").says("if it is lost: replace -n c0 --apps-of");
    lab.dkc("replace h2 h3 --yes").ok().says("removes slave 0");
    run_on("h3").says("2 2");
    save("/root/c0.yaml", &DESCRIPTION.replace("[h2]", "[h3]").replace("  h2: {accept_new: true}\n", ""));
    lab.dkc("apply /root/c0.yaml --dry-run --exit-code").ok();

    lab.dkc("backup create -n c0 --to /root/backups --name last --yes").ok();
    let destroy = "destroy cluster -n c0 --with-slaves";
    let plan = lab.dkc(&format!("{destroy} --dry-run")).ok().stdout;
    lab.dkc(&format!("{destroy} --confirm {}", word(&plan))).ok();
    lab.reset_admin();
    lab.dkc("apply /root/c0.yaml --yes").ok().never_says(PASSWORD);
    lab.dkc("restore -n c0 /root/backups/last --yes").ok();
    run_on("h3").says("3 3");
}

#[test]
#[ignore = "needs root for a lab"]
fn applications_move_to_the_new_primary_under_systemd_while_one_of_their_hosts_is_lost() {
    let lab = Lab::up(5, &[3, 4]);
    lab.sh("h3", "echo 'dkc ALL=(ALL) NOPASSWD:ALL' > /etc/sudoers.d/dkc").ok();
    let hosts = "  h4: {accept_new: true}\n  h5: {accept_new: true}\napps:";
    let description = DESCRIPTION.replace("[h2]", "[h3, h4, h5]").replace("apps:", hosts);
    for (path, text) in [("/root/secrets/jobs", PASSWORD), ("/root/c0.yaml", &description)] {
        lab.on("admin", &["sh", "-c", r#"mkdir -p /root/secrets && printf %s "$1" > "$0""#, path, text]).ok();
    }
    let run_on = |host: &str| lab.on(host, &[PYTHON, "-c", CLIENTS, PASSWORD]).ok();
    lab.dkc("apply /root/c0.yaml --yes").ok();
    run_on("h5").says("1 1");
    lab.dkc("logs slave --id 1").ok().says("c0-slave1").never_says("[c0-slave0]");
    lab.dkc("standby create c0 --as c1 h2 --yes").ok();
    lab.dkc("standby promote c1 --yes").ok();

    lab.run(&["kill", "h5"]).ok();
    lab.dkc("replace c0 c1 --yes").ok().says("is left out, because it does not answer");
    lab.run(&["kill", "h1"]).ok();
    run_on("h3").says("2 2");
    run_on("h4").says("3 3");
    lab.sh("h3", "systemctl list-units --all 'dkc*'").ok().says("c1-slave").never_says("c0-slave");
    lab.dkc("deploy -n c1 --dry-run --exit-code").ok();
}
