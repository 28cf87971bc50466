//! Keeps the most recent earlier generations of the inventory, each in a file named after its number.

use std::path::PathBuf;

use dkc_base::ordering::Order;
use dkc_inventory::generation::Generation;
use dkc_inventory::model::Inventory;
use dkc_platform::durable_file::if_exists;

use super::{Store, files};
use crate::errors::{CommandError, codes};

/// Number of generations to keep. They cover some weeks of work and take a few megabytes at most.
pub const GENERATIONS_MAX: usize = 50;

/// An earlier generation and the file that holds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GenerationFile {
    pub generation: Generation,
    pub file: PathBuf,
}

impl Store {
    /// Lists the kept generations, oldest first.
    pub fn generations(&self) -> Result<Vec<GenerationFile>, CommandError> {
        let dir = self.generations_dir();
        let entries = if_exists(std::fs::read_dir(&dir)).map_err(|e| files::unreadable(&dir, &e))?;
        let Some(entries) = entries else { return Ok(Vec::new()) };
        let mut kept: Vec<GenerationFile> = entries
            .filter_map(|entry| {
                let file = entry.ok()?.path();
                let generation = file.file_name()?.to_str()?.strip_suffix(".yaml")?.parse().ok()?;
                Some(GenerationFile { generation, file })
            })
            .collect();
        kept.order_by_key(|k| k.generation);
        Ok(kept)
    }

    /// Reads a kept generation.
    pub(crate) fn load_generation(&self, generation: Generation) -> Result<Inventory, CommandError> {
        let file = self.generation_file(generation);
        let text = files::read(&file)?.ok_or_else(|| {
            CommandError::new(&codes::GENERATION_UNKNOWN, format!("generation {generation} is not kept"))
                .next("history")
        })?;
        Ok(self.parse(&text, &file)?.0)
    }

    /// Returns the newest inventory that is intact, apart from the inventory file itself.
    pub(crate) fn last_intact(&self) -> Result<Option<Inventory>, CommandError> {
        let copy = self.last_saved_file();
        let saved = files::read(&copy).ok().flatten().and_then(|text| Some(self.parse(&text, &copy).ok()?.0));
        // An earlier release saves the inventory without updating the copy.
        match self.generations()?.last() {
            Some(kept) if saved.as_ref().is_none_or(|saved| saved.generation <= kept.generation) => {
                self.load_generation(kept.generation).map(Some)
            }
            _ => Ok(saved),
        }
    }

    /// Keeps a copy of the text that was just saved, so that a broken edit of the file loses nothing else.
    pub(super) fn keep_copy_of_saved(&self, text: &str) {
        // Ignore a failure, because the inventory itself is already saved. If this copy is missing or
        // outdated, `undo --broken` restores the previous generation instead.
        let _ = files::make_private_dir(&self.generations_dir())
            .and_then(|()| files::replace(&self.last_saved_file(), text));
    }

    /// Keeps the inventory that is about to be replaced, and deletes the oldest generations.
    pub(super) fn keep(&self, text: &str, generation: Generation) -> Result<(), CommandError> {
        files::make_private_dir(&self.generations_dir())?;
        files::replace(&self.generation_file(generation), text)?;
        let kept = self.generations()?;
        for old in &kept[..kept.len().saturating_sub(GENERATIONS_MAX)] {
            // A leftover file does no harm.
            let _ = std::fs::remove_file(&old.file);
            let _ = std::fs::remove_file(self.kept_details_file(old.generation));
        }
        Ok(())
    }

    /// Returns the copy of the current generation, as dkc saved it.
    pub(super) fn last_saved_file(&self) -> PathBuf {
        self.generations_dir().join("last-saved.yaml")
    }

    pub(super) fn generations_dir(&self) -> PathBuf {
        self.dir.join("generations")
    }

    pub(super) fn generation_file(&self, generation: Generation) -> PathBuf {
        self.generations_dir().join(format!("{generation}.yaml"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_fifty_generations_can_be_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::at(dir.path().join("inventory"));
        let locked = store.lock("test").unwrap();
        let mut inventory = store.load().unwrap();
        for generation in 1..=60 {
            inventory.generation = Generation::new(generation);
            locked.save(&inventory).unwrap();
        }
        let kept: Vec<u64> = store.generations().unwrap().iter().map(|k| k.generation.number()).collect();
        assert_eq!((kept.first(), kept.last(), kept.len()), (Some(&10), Some(&59), GENERATIONS_MAX));
        assert_eq!(store.load_generation(Generation::new(59)).unwrap().generation, Generation::new(59));
        assert_eq!(store.load_generation(Generation::new(3)).unwrap_err().exit, crate::errors::Exit::Unknown);
    }
}
