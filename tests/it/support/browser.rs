//! Runs Debian's Chromium headless, and drives it over WebDriver.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(120);
pub const TAB: &str = "\u{e004}";
pub const ENTER: &str = "\u{e007}";

pub struct Browser {
    driver: Child,
    session: String,
    /// The browser's profile directory. Downloads go into `saved` below it.
    pub home: tempfile::TempDir,
}

impl Browser {
    pub fn start() -> Browser {
        let home = tempfile::tempdir().unwrap();
        let mut driver = Command::new("chromedriver");
        driver
            .arg("--port=0")
            .env("TMPDIR", home.path())
            .env("HOME", home.path())
            .stdout(Stdio::piped())
            .process_group(0);
        let mut driver = driver.spawn().expect("chromedriver: tests/install");
        let mut lines = BufReader::new(driver.stdout.as_mut().unwrap()).lines().map_while(Result::ok);
        let port = lines
            .find_map(|line| Some(line.split_once("successfully on port ")?.1.replace('.', "")))
            .unwrap();
        let mut browser = Browser { driver, session: format!("http://127.0.0.1:{port}/session"), home };
        // The browser can reach only this machine. The name `site.test` simulates a web site that has pointed
        // its name here.
        let names = "--host-resolver-rules=MAP site.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1";
        let args = [
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--no-proxy-server",
            "--force-prefers-reduced-motion",
            names,
        ];
        let options = json!({ "args": args, "prefs": { "download.default_directory": browser.home.path().join("saved") } });
        let wanted =
            json!({ "goog:chromeOptions": options, "timeouts": { "implicit": TIMEOUT.as_millis() } });
        let session = browser.call("", json!({ "capabilities": { "alwaysMatch": wanted } }));
        browser.session += &format!("/{}", session["sessionId"].as_str().unwrap());
        browser.resize(1280, 860);
        browser
    }

    #[track_caller]
    pub fn call(&self, path: &str, body: Value) -> Value {
        let request =
            ureq::post(format!("{}{path}", self.session)).config().proxy(None).http_status_as_error(false);
        let text = request.build().send(body.to_string()).unwrap().body_mut().read_to_string().unwrap();
        let value = serde_json::from_str::<Value>(&text).unwrap()["value"].take();
        assert!(value["error"].is_null(), "{path} {body}: {}", value["message"]);
        value
    }

    /// Sends a command in Chromium's DevTools protocol.
    pub fn devtools(&self, command: &str, params: Value) -> Value {
        self.call("/goog/cdp/execute", json!({ "cmd": command, "params": params }))
    }

    pub fn resize(&self, width: u32, height: u32) {
        self.devtools(
            "Emulation.setDeviceMetricsOverride",
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false }),
        );
    }

    pub fn open(&self, address: &str) -> &Browser {
        self.call("/url", json!({ "url": address }));
        self
    }

    #[track_caller]
    pub fn evaluate(&self, expression: &str) -> Value {
        self.call("/execute/sync", json!({ "script": format!("return {expression}"), "args": [] }))
    }

    pub fn text(&self) -> String {
        self.evaluate("document.body.innerText").as_str().unwrap().into()
    }

    #[track_caller]
    pub fn until(&self, condition: &str) -> &Browser {
        let started = Instant::now();
        while self.evaluate(&format!("Boolean({condition})")) != true {
            assert!(started.elapsed() < TIMEOUT, "not {condition}: {:?}", self.text());
            std::thread::sleep(Duration::from_millis(100));
        }
        self
    }

    #[track_caller]
    pub fn shows(&self, text: &str) -> &Browser {
        self.until(&format!("document.body.innerText.includes({})", json!(text)))
    }

    #[track_caller]
    pub fn has(&self, selector: &str) -> &Browser {
        self.until(&format!("document.querySelector({})", json!(selector)))
    }

    #[track_caller]
    fn at(&self, xpath: &str, action: &str, body: Value) -> &Browser {
        let found = self.call("/element", json!({ "using": "xpath", "value": xpath }));
        let element = found.as_object().unwrap().values().next().unwrap().as_str().unwrap();
        self.call(&format!("/element/{element}/{action}"), body);
        self
    }

    /// Clicks the link, button or option with this text.
    #[track_caller]
    pub fn click(&self, text: &str) -> &Browser {
        self.at(&format!("(//a|//button|//option)[.='{text}']"), "click", json!({}))
    }

    #[track_caller]
    pub fn fill(&self, label: &str, text: &str) -> &Browser {
        self.at(&format!("//label[starts-with(., '{label}')]/*[@name]"), "value", json!({ "text": text }))
    }

    /// Sends these keys to the element that has the focus.
    pub fn press(&self, keys: &str) -> &Browser {
        let strokes: Value = keys
            .chars()
            .flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key })))
            .collect();
        self.call("/actions", json!({ "actions": [{ "type": "key", "id": "keys", "actions": strokes }] }));
        self
    }

    pub fn screenshot(&self) -> Vec<u8> {
        BASE64_STANDARD
            .decode(self.devtools("Page.captureScreenshot", json!({}))["data"].as_str().unwrap())
            .unwrap()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = killpg(Pid::from_raw(self.driver.id() as i32), Signal::SIGKILL);
        let _ = self.driver.wait();
    }
}
