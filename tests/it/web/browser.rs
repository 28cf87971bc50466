//! Tests the web page of a playground in a real browser. With `PICTURES=DIRECTORY`, it also takes the
//! screenshots for the book.

use std::process::Command;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use super::address;
use crate::loopback::Loopback;
use crate::support::browser::{Browser, ENTER, TAB};
use crate::support::shared::free_port;
use crate::support::terminal::Terminal;
use crate::support::wait_for;

const MARKUP: &str = "<img src=x onerror=alert(1)>";

struct Playground {
    page: Browser,
    shell: Terminal,
    loopback: Loopback,
    directory: String,
    /// The page's address without its secret.
    root: String,
}

impl Playground {
    fn start() -> Playground {
        let loopback = Loopback::bare(0);
        let mut shell = loopback.prompt();
        let text = shell.line("playground").expect("quit removes it").prompt().text();
        let directory = text.split_once(" runs in ").unwrap().1.lines().next().unwrap().trim().to_owned();
        let address = address(shell.line("web --no-open --yes"));
        let root = address.split_once('#').unwrap().0.to_owned();
        let it = Playground { page: Browser::start(), shell, loopback, directory, root };
        it.page.open(&address.replace("127.0.0.1", "site.test")).shows("127.0.0.1 and localhost only");
        it.page.open(&it.root).shows("An address works once").open(&address).shows("c0 is serving");
        it
    }

    /// Runs commands in another shell.
    fn dkc(&self, commands: &str) -> String {
        self.loopback.ok(&format!("--inventory {}/inventory -y -c '{commands}'", self.directory))
    }

    fn view(&self, view: &str) -> &Browser {
        self.page.evaluate("document.querySelector('main').replaceChildren()");
        self.page.open(&format!("{}#/{view}", self.root)).has("main section")
    }

    fn submit(&self, title: &str, fields: &[(&str, &str)]) -> &Browser {
        self.submit_with_choices(title, fields, &[])
    }

    /// Types `fields`, then picks `choices` by their values from menus and checkboxes.
    fn submit_with_choices(
        &self,
        title: &str,
        fields: &[(&str, &str)],
        choices: &[(&str, &str)],
    ) -> &Browser {
        self.view("operations/c0").click(title);
        for (label, text) in fields {
            // Leaving a field reloads the choices that depend on it.
            self.page.fill(label, &format!("{text}{TAB}"));
        }
        for (label, value) in choices {
            let xpath = format!("(//label|//div/fieldset)[starts-with(., '{label}')]//*[@value='{value}']");
            let found = self.page.call("/element", json!({ "using": "xpath", "value": xpath }));
            let element = found.as_object().unwrap().values().next().unwrap().as_str().unwrap();
            self.page.call(&format!("/element/{element}/click"), json!({}));
        }
        self.page.click("Continue")
    }

    #[track_caller]
    fn ends(&self, state: &str) -> &Browser {
        self.page.has("[role=status] :is([data-state=done], [data-state=failed], [data-state^=not])");
        assert_eq!(
            self.page.evaluate("document.querySelector('[role=status]').innerText"),
            state,
            "{}",
            self.page.text()
        );
        &self.page
    }

    fn screenshot(&self, name: &str) {
        if let Ok(directory) = std::env::var("PICTURES") {
            std::fs::write(format!("{directory}/{name}.png"), self.page.screenshot()).unwrap();
        }
    }

    /// Edits each `node.yaml` directly, because the running `grow` excludes `apply config`.
    fn lift_the_limit_of_merges(&self) {
        for number in 0..4 {
            let dir = format!("{}/data/c0-{number}", self.directory);
            let file = format!("{dir}/node.yaml");
            let text = std::fs::read_to_string(&file).unwrap();
            std::fs::write(&file, text.replace("merge_bytes_per_s: 65536", "merge_bytes_per_s: 65536000"))
                .unwrap();
            assert!(
                self.loopback
                    .ok(&format!(r#"daemon ctl --dir {dir} '{{"do":"reload"}}'"#))
                    .contains("merge_bytes_per_s")
            );
            std::fs::write(file, text).unwrap();
        }
    }

    fn launches_a_cluster(&self) {
        self.dkc(&format!("register host --local --data-dir {}/second 127.0.0.2", self.loopback.data()));
        let port = free_port().to_string();
        let fields = [("New name", "c1"), ("How many", "1"), ("Hosts", "127.0.0.2"), ("Port", &port)];
        self.submit("Launch a cluster", &fields).shows("impact:").click("Apply");
        self.ends("done");
    }

    fn destroys_a_cluster(&self) {
        self.view("form/destroy cluster/c1").click("Continue").shows("to continue");
        let label = self.page.evaluate("document.querySelector('[name=word]').parentNode.innerText");
        self.page.fill("Type ", label.as_str().unwrap().split(' ').nth(1).unwrap()).click("Apply");
        self.ends("done");
        self.view("form/unregister cluster/c1").click("Continue");
        self.ends("done");
    }

    fn grows_while_a_shell_changes_another_cluster(&self) {
        self.dkc("modify config -c c0 merge_bytes_per_s=65536; apply config -c c0; bench -n c0 --fill --keys 2000 --size 4000");
        let server = format!("127.0.0.1:{}", free_port());
        self.view("form/grow/c0").press(&format!("{server}{ENTER}"));
        self.page.shows("Apply?").shows("impact:").shows("undo:").shows(&format!("grow --name c0 {server}"));
        self.screenshot("plan");
        self.dkc("register cluster -n other 127.0.0.1:1999");
        self.page.click("Apply");
        self.ends("failed").shows("DKC-E0601").call("/back", json!({}));
        self.page.click("Continue").shows("Apply?").press(&format!("{TAB}{TAB}{TAB}{ENTER}")).has("progress");
        self.loopback.exits(
            &format!("--inventory {}/inventory modify config -c c0 merge_bytes_per_s=131072", self.directory),
            6,
        );
        assert!(self.dkc("data set -n c1 k meanwhile; data print -n c1 k").contains("meanwhile"));
        self.view("cluster/c0").has(".replica.moves").shows("Data moves");
        self.screenshot("ring");
        self.lift_the_limit_of_merges();
        self.view("operations").call("/refresh", json!({}));
        self.page.click(&format!("grow --name c0 {server}"));
        self.ends("done").shows("4 servers");
        self.view("").shows("4 / 4").shows("other is not serving");
    }

    fn keeps_secrets_and_markup_off_the_page(&self) {
        self.submit("Issue a token", &[("Description", MARKUP)]).click("Apply");
        self.ends("done")
            .click("Save token.txt (once: it is a secret)")
            .until("!document.querySelector('button')");
        let saved = || std::fs::read_to_string(self.page.home.path().join("saved/token.txt")).ok();
        wait_for("the token", Duration::from_secs(60), || {
            saved().filter(|text| text.starts_with("dkc-token-1."))
        });
        assert!(!self.page.text().contains("dkc-token"));
        self.submit("List tokens", &[]).shows(MARKUP);
        assert_eq!(self.page.evaluate("[document.images.length, document.cookie]"), json!([0, ""]));
        let inline =
            "(() => { try { document.createElement('script').text = '1' } catch { return true } })()";
        assert_eq!(self.page.evaluate(inline), true);
        let listed = self.dkc("token list -n c0 -o jsonl");
        let id = listed.split_once(r#""id":""#).and_then(|(_, rest)| rest.split('"').next()).expect(&listed);
        self.submit_with_choices("Revoke a token", &[], &[("Token", id)]).click("Apply");
        self.ends("done");
        assert!(self.dkc("token list -n c0").contains("revoked by"));
    }

    fn changes_groups_and_backups(&self) {
        self.submit("Create a group", &[("New name", "g"), ("Parameters", "log_level=warn\n")]);
        self.ends("done");
        self.submit("Show parameters", &[("Group", "g")]).shows("warn");
        self.submit("Change parameters", &[("Group", "g"), ("Parameters", "log_level=info\n")]);
        self.ends("done");
        self.submit("Attach a group to a cluster", &[("Configuration group", "g")]);
        self.ends("done");
        assert!(self.dkc("show cluster -n c0 -o yaml").contains("config: g"));
        for title in ["Detach", "Shrink"] {
            self.submit_with_choices(title, &[], &[("Servers", "3")]).shows("impact:").click("Cancel");
            self.ends("not confirmed");
        }
        let place = ("Place", &*format!("{}/backups", self.directory));
        self.submit("Create a backup", &[("New name", "b1"), place]).click("Apply");
        self.ends("done");
        self.submit_with_choices("Verify a backup", &[place], &[("Backup", "b1")]);
        self.ends("done").shows("records");
        self.submit_with_choices(
            "Restore",
            &[("New or", "copy"), ("New servers", &format!("127.0.0.1:{}", free_port())), place],
            &[("Backup", "b1")],
        )
        .click("Apply");
        self.ends("done");
        assert!(self.dkc("data keys -n copy --namespace dkc-bench").contains("bench:"));
        for (word, state) in [("yes", "not confirmed"), ("b1", "done")] {
            self.submit_with_choices("Delete a backup", &[place], &[("Backup", "b1")])
                .fill("Type b1", word)
                .click("Apply");
            self.ends(state);
        }
    }

    fn adds_and_removes_a_pair(&self) {
        let listen = format!("127.0.0.1:{}", free_port());
        let (fields, choices) = ([("Listen", &*listen)], [("Slave", "0"), ("Protocol", "redis")]);
        self.submit_with_choices("Add a pair with a password", &fields, &choices);
        self.ends("done").shows("Save password.txt").shows("Open the form: Deploy");
        self.submit_with_choices("Remove a pair", &[], &[("Slave", "0"), ("Pair", &listen)]);
        self.ends("done");
        assert!(!self.dkc("show pair").contains(&listen));
    }

    fn returns_to_a_failed_form(&self) {
        self.submit_with_choices("Rescue a damaged server", &[("Port", "1999")], &[("Server", "2")]);
        self.ends("failed").shows("Open the form: Replace").click("Back to the form");
        // The page of the failed operation also mentions No.2, so wait for the form and its choices.
        self.page.until("document.querySelector('form')?.textContent.includes('No.2')");
        let values = "[...new FormData(document.querySelector('form')).values()].filter(Boolean)";
        self.page.until(&format!("JSON.stringify({values}) == '{}'", json!(["c0", "2", "1999"])));
        // A field accepts text if its choices cannot be listed.
        self.view("form/token revoke/typo").shows("typo is not registered").has(".field input");
        self.view("cluster/typo").shows("There is no cluster named typo.");
    }

    fn links_advice_only_to_forms_that_express_it(&self) {
        let found = self.page.evaluate(include_str!("advice.js"));
        let links = json!([
            ["#/form/replace?--name=c0&--no=2"],
            ["#/form/upgrade?--name=c0", "#/form/deploy?--name=c0&--config-only=on"],
            ["#/form/restart cluster?--name=c0&--no=2"],
            ["#/form/restart cluster --rolling?--name=c0"],
            ["#/form/modify config?--name=c0&=round_trip_ms=40"],
            [],
            [],
        ]);
        assert_eq!(found["links"], links);
        assert_eq!(
            found["quoted"],
            json!({ "--cluster": "c0", "--name": "-b", "--description": "it's \"new\"" })
        );
    }

    fn shows_logs_and_activity(&self) {
        self.view("cluster/c0").has("td a");
        self.page.evaluate("document.querySelector('td a').click()");
        self.page.click("Continue");
        assert!(!self.ends("done").shows("[c0-0]").text().contains("[c0-1]"));
        let cards = json!([
            "23 ms|LRANGE|<img src=x>|app|10.0.0.5:41234|0",
            "<img src=x>|app|1.2k",
            "None",
            "10.0.0.5:41234|–|0|900|2 KiB",
        ]);
        assert_eq!(self.page.evaluate(include_str!("activity.js")), cards);
    }

    fn shows_a_killed_server_and_the_past(&self) {
        self.view("cluster/c0").shows("4 / 4").shows("(memcache)");
        let found = Command::new("pgrep")
            .args(["-f", &format!("dkcd .* {}/data/c0-1", self.directory)])
            .output()
            .unwrap();
        let killed = Instant::now();
        for pid in String::from_utf8_lossy(&found.stdout).lines() {
            let _ = kill(Pid::from_raw(pid.parse().unwrap()), Signal::SIGKILL);
        }
        self.page.has(".ring g.lost");
        eprintln!("a killed server was seen after {:?}", killed.elapsed());
        self.view("").shows("start cluster -n c0 --no 1");
        self.screenshot("clusters");
        self.view("cluster/c0").has("td [data-state=degraded]").shows("not connected to server 1");
        assert_eq!(self.page.evaluate("document.querySelectorAll('dd')[1].innerText"), "1 / 1");
        // No cell of the heat map is white. It has 16 minutes and 64 ranges of slots.
        self.view("past/c0/900").shows("Grey: the load is unknown");
        let cells =
            "[...document.querySelectorAll('.heat, .no-data')].map(it => it.getAttribute('d')).join('')";
        assert_eq!(self.page.evaluate(cells).as_str().unwrap().matches('M').count(), 16 * 64);
        self.view("cluster/c0").click("Open the form: Start").click("Continue");
        self.page.shows("start cluster --name c0 --no 1").click("Apply");
        self.ends("done");
        if std::env::var_os("PICTURES").is_some() {
            for keys in [2000, 3, 2000, 1] {
                self.dkc(&format!("bench -n c0 --seconds 2 --reads 80 --keys {keys}"));
                std::thread::sleep(Duration::from_secs(58));
            }
        }
        self.view("past/c0/900")
            .has(".heat[d^=M]")
            .shows("c0-slave0: started")
            .shows("elected leader")
            .shows("merge of")
            .shows("grow --name c0");
        self.screenshot("past");
    }

    fn fits_a_telephone_far_away(&self) {
        let slow_network = json!({ "latency": 200, "throughput": 1_000_000 });
        self.page.call("/chromium/network_conditions", json!({ "network_conditions": slow_network }));
        self.page.resize(360, 740);
        self.page.click("dark").has("html.dark").click("日本語").has("html[lang=ja]");
        for (view, text) in [
            ("", "クラスタを作成"),
            ("past/c0/86400", "リーダー移動"),
            ("form/restore", "続行"),
            ("cluster/c0", "往復時間"),
        ] {
            assert_eq!(
                self.view(view).shows(text).evaluate("document.documentElement.scrollWidth <= 360"),
                true,
                "{view}"
            );
            let cut_off =
                "[...document.querySelectorAll('.scrolls')].some(it => it.scrollWidth > it.clientWidth)";
            assert_eq!(self.page.evaluate(cut_off), false, "{view}");
        }
        self.screenshot("narrow");
    }

    fn draws_a_large_ring_with_few_elements(&self) {
        let drawn = self.page.evaluate(include_str!("large_ring.js"));
        eprintln!("30 servers, 1,024 tablets: {drawn}");
        assert_eq!(drawn["paths"], 2 * 30 + 2);
    }
}

impl Drop for Playground {
    /// The shell removes its playground.
    fn drop(&mut self) {
        self.shell.terminate();
        self.shell.ends();
    }
}

#[test]
#[ignore = "needs Chromium"]
fn an_operator_watches_and_changes_a_playground() {
    let mut it = Playground::start();
    it.launches_a_cluster();
    it.grows_while_a_shell_changes_another_cluster();
    it.destroys_a_cluster();
    it.keeps_secrets_and_markup_off_the_page();
    it.changes_groups_and_backups();
    it.adds_and_removes_a_pair();
    it.returns_to_a_failed_form();
    it.links_advice_only_to_forms_that_express_it();
    it.shows_logs_and_activity();
    it.shows_a_killed_server_and_the_past();
    it.fits_a_telephone_far_away();
    it.draws_a_large_ring_with_few_elements();
    it.shell.type_text("\x03").prompt();
    it.page.shows("dkc web が応答しません");
}

#[test]
#[ignore = "needs Chromium"]
fn an_operator_registers_an_application_enables_backups_and_restores_a_key() {
    let it = Playground::start();
    it.submit("Register an application", &[("Application", "shop"), ("Hosts", "127.0.0.1")]).click("Apply");
    it.ends("done").shows("Save password.txt");
    assert!(!it.page.text().contains("redis://"), "the URL has the password");
    it.dkc("data shop set cart full");
    let place = format!("{}/kept", it.directory);
    it.submit_with_choices("Enable backups", &[("Place", &place)], &[]).click("Apply");
    it.ends("done");
    it.view("cluster/c0").shows("{shop}").shows(&place).shows("backup node");
    let moment = dkc_inventory::calendar::to_the_second(dkc_platform::clock::now_ms() + 1000);
    let dry_run =
        format!("--inventory {}/inventory restore -n c0 --into-live --at {moment} --dry-run", it.directory);
    wait_for("the moment", Duration::from_secs(120), || {
        (it.loopback.dkc(&dry_run).status == 0).then_some(())
    });
    it.dkc("data shop rm cart");
    it.submit("Restore keys", &[("Moment", &moment), ("Namespace", "{shop}"), ("Keys", "cart")])
        .click("Apply");
    it.ends("done");
    assert!(it.dkc("data shop get cart").contains("full"));
}
