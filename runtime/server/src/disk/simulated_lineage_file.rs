//! Stores the lineage file on a simulated disk. Each write is atomic.

use std::io;
use std::path::Path;

use dkc_platform::simulation::process::Process;
use dkc_platform::simulation::world;

pub(crate) fn read(_: &Path) -> io::Result<Option<String>> {
    let process = Process::current().expect("a file belongs to a process");
    let disk = world().disk(&process.host);
    let text = disk.lock().lineage.clone();
    Ok(text)
}

pub(crate) fn write(_: &Path, text: &str) -> io::Result<()> {
    let process = Process::current().expect("a file belongs to a process");
    if process.is_alive() {
        world().disk(&process.host).lock().lineage = Some(text.to_owned());
    }
    Ok(())
}
