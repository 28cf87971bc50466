//! Stores the *incarnation* of a server's data directory. With this random number, slaves notice that their
//! cluster was destroyed and created again.
//!
//! The number has a file of its own, which is deleted with the data.

use std::io;
use std::path::Path;

use dkc_cluster::config::paths;
use dkc_platform::{durable_file, random};

const FILE_NAME: &str = "incarnation";
/// The file is not secret. The parent directories control access to it.
const MODE: u32 = 0o644;
/// Peers ignore this incarnation.
const UNKNOWN: u64 = 0;

/// Returns the number, which the first start creates. A failure, such as a full disk, prevents no start.
pub(crate) fn load(directory: &Path) -> u64 {
    // A simulated server has no directory.
    if cfg!(feature = "simulation") {
        return UNKNOWN;
    }
    let path = directory.join(paths::DATA_DIR).join(FILE_NAME);
    read_or_create(&path).unwrap_or_else(|error| {
        tracing::warn!(%error, path = %path.display(), "incarnation unknown until the next start");
        UNKNOWN
    })
}

fn read_or_create(path: &Path) -> io::Result<u64> {
    let stored = durable_file::if_exists(std::fs::read(path))?.unwrap_or_default();
    if let Ok(number) = String::from_utf8_lossy(&stored).trim().parse() {
        return Ok(number);
    }
    let number = random::unique_u64().max(UNKNOWN + 1);
    durable_file::replace(path, format!("{number}\n").as_bytes(), MODE)?;
    Ok(number)
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_incarnation_survives_a_copy_of_the_data_but_not_its_removal() {
        let directory = std::env::temp_dir().join(format!("dkc-incarnation-{}", random::unique_u64()));
        let data = directory.join(paths::DATA_DIR);
        assert_eq!(load(&directory), UNKNOWN, "a number that is not stored would change at the next start");
        fs::create_dir_all(&data).unwrap();
        let (first, copy) = (load(&directory), fs::read(data.join(FILE_NAME)).unwrap());
        fs::remove_dir_all(&data).unwrap();
        fs::create_dir(&data).unwrap();
        assert!(![UNKNOWN, first].contains(&load(&directory)));
        fs::write(data.join(FILE_NAME), copy).unwrap();
        assert_eq!(load(&directory), first);
        fs::remove_dir_all(&directory).unwrap();
    }
}
