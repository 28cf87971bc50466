//! Opens a URL in the desktop's browser. The URL contains a secret, so it is passed in a private file. Every
//! user of the machine could read it on a command line.

use std::io::Write;
use std::path::PathBuf;
use std::process::Stdio;

/// The temporary file that redirects the browser. Dropping this value removes the file.
pub(crate) struct Launcher(PathBuf);

impl Launcher {
    /// Opens the URL. Returns `None` if there is no desktop or opening fails. The operator can then use the
    /// printed URL.
    pub(crate) fn open(address: &str) -> Option<Launcher> {
        ["DISPLAY", "WAYLAND_DISPLAY"].into_iter().find_map(std::env::var_os)?;
        let launcher = Launcher(std::env::temp_dir().join(format!("dkc-web-{}.html", uuid::Uuid::new_v4())));
        let mut file = dkc_platform::durable_file::create_new(&launcher.0, 0o600).ok()?;
        writeln!(file, r#"<!doctype html><meta http-equiv="refresh" content="0;url={address}">"#).ok()?;
        let mut opener = tokio::process::Command::new("xdg-open");
        // A separate process group keeps Ctrl-C from reaching the browser.
        opener
            .arg(&launcher.0)
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        opener.spawn().ok().map(|_| launcher)
    }
}

impl Drop for Launcher {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}
