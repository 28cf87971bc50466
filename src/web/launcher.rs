//! Opens an address on the desktop. It goes through a private file, because every user of the machine can
//! read a command line.

use std::io::Write;
use std::path::PathBuf;
use std::process::Stdio;

/// Removes the file when it is dropped.
pub struct Launcher(PathBuf);

impl Launcher {
    /// `None` without a desktop, or if that fails: the address was printed.
    pub fn open(address: &str) -> Option<Launcher> {
        ["DISPLAY", "WAYLAND_DISPLAY"].into_iter().find_map(std::env::var_os)?;
        let launcher = Launcher(std::env::temp_dir().join(format!("dkc-web-{}.html", uuid::Uuid::new_v4())));
        let mut file = dkcd::durable_file::create_new(&launcher.0, 0o600).ok()?;
        writeln!(file, r#"<!doctype html><meta http-equiv="refresh" content="0;url={address}">"#).ok()?;
        let mut opener = tokio::process::Command::new("xdg-open");
        // Ctrl-C is not for the browser.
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
