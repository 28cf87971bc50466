//! Tracks which changes to the child's files are durable, and builds what a power cut could leave of them.
//!
//! The model promises little more than POSIX does. Each sector of a file keeps either its content at the last
//! sync or its newest content. Each directory keeps some prefix of its changes since its own last sync,
//! whatever happens to its files and to other directories.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use fastrand::Rng;
use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

pub(crate) const LOG: &str = "log";
pub(crate) const STATE: &str = "state";
const SECTOR_BYTES: usize = 512;

/// The inode number of each name in a directory.
type Listing = BTreeMap<OsString, u64>;

enum Durable {
    /// The content of a file at its last sync.
    File(Content),
    /// The listing of a directory at its last sync, and after each change since.
    Directory(Vec<Listing>),
}

pub(crate) struct DiskImage {
    root: PathBuf,
    /// Each inode is kept open, so that a deleted file stays readable and its number is not reused.
    inodes: BTreeMap<u64, (File, Durable)>,
}

/// The content of a file: `bytes`, and then zeros up to `length`. The engine's journal is a hole of 64 MiB,
/// which would be slow to copy.
#[derive(Clone, Default, PartialEq)]
struct Content {
    bytes: Vec<u8>,
    length: usize,
}

impl Content {
    fn of(file: &File) -> Content {
        let length = file.metadata().unwrap().len() as usize;
        let first_hole = lseek(file, 0, Whence::SeekHole).ok();
        let final_hole = first_hole.filter(|at| lseek(file, *at, Whence::SeekData) == Err(Errno::ENXIO));
        let mut bytes = vec![0; final_hole.map_or(length, |at| length.min(at as usize))];
        file.read_exact_at(&mut bytes, 0).unwrap();
        Content { bytes, length }
    }

    fn write_to(&self, path: &Path) {
        let file = File::create(path).unwrap();
        file.write_all_at(&self.bytes, 0).unwrap();
        file.set_len(self.length as u64).unwrap();
    }
}

impl DiskImage {
    /// Creates the empty directories of the log and the store below `parent`.
    pub(crate) fn create(parent: &Path) -> DiskImage {
        let root = parent.canonicalize().unwrap().join("disk");
        [LOG, STATE].into_iter().for_each(|name| fs::create_dir_all(root.join(name)).unwrap());
        DiskImage::durable(root)
    }

    fn durable(root: PathBuf) -> DiskImage {
        let mut disk = DiskImage { root, inodes: BTreeMap::new() };
        disk.note_names();
        disk.inodes.keys().copied().collect::<Vec<_>>().into_iter().for_each(|inode| disk.sync(inode));
        disk
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Records the current listings of all directories.
    pub(crate) fn note_names(&mut self) {
        self.visit(&self.root.clone());
    }

    fn visit(&mut self, path: &Path) -> u64 {
        let metadata = fs::metadata(path).unwrap();
        let empty = if metadata.is_dir() {
            Durable::Directory(vec![Listing::new()])
        } else {
            Durable::File(Content::default())
        };
        self.inodes.entry(metadata.ino()).or_insert_with(|| (File::open(path).unwrap(), empty));
        if metadata.is_dir() {
            let names = fs::read_dir(path).unwrap().map(Result::unwrap);
            let listing: Listing =
                names.map(|entry| (entry.file_name(), self.visit(&entry.path()))).collect();
            if let Some((_, Durable::Directory(listings))) = self.inodes.get_mut(&metadata.ino())
                && listings.last() != Some(&listing)
            {
                listings.push(listing);
            }
        }
        metadata.ino()
    }

    /// Records that the file or directory at `path` has been synced.
    pub(crate) fn note_sync(&mut self, path: &Path) {
        // The path leads through the child's descriptors, which are gone if the child has just failed.
        let Ok(metadata) = fs::metadata(path) else { return };
        self.sync(metadata.ino());
        if metadata.is_dir() {
            self.close_unnamed();
        }
    }

    fn sync(&mut self, inode: u64) {
        match self.inodes.get_mut(&inode) {
            Some((file, Durable::File(synced))) => *synced = Content::of(file),
            Some((_, Durable::Directory(listings))) => drop(listings.drain(..listings.len() - 1)),
            None => {}
        }
    }

    /// Closes the files that no power cut can bring back.
    fn close_unnamed(&mut self) {
        let listings = self.inodes.values().flat_map(|(_, durable)| match durable {
            Durable::Directory(listings) => &listings[..],
            Durable::File(_) => &[],
        });
        let named: BTreeSet<u64> = listings.flat_map(Listing::values).copied().collect();
        self.inodes.retain(|inode, (_, it)| named.contains(inode) || matches!(it, Durable::Directory(_)));
    }

    /// Replaces the files with a state that a power cut could leave. The child must have ended.
    pub(crate) fn cut_power(self, random: &mut Rng) -> DiskImage {
        self.replace_files(Some(random))
    }

    /// Like [`Self::cut_power`], but loses everything that was not synced.
    pub(crate) fn lose_unsynced(self) -> DiskImage {
        self.replace_files(None)
    }

    fn replace_files(self, random: Option<&mut Rng>) -> DiskImage {
        let (root, next) = (fs::metadata(&self.root).unwrap().ino(), self.root.with_extension("next"));
        self.write_survivor(root, &next, random);
        fs::remove_dir_all(&self.root).unwrap();
        fs::rename(next, &self.root).unwrap();
        DiskImage::durable(self.root)
    }

    fn write_survivor(&self, inode: u64, path: &Path, mut random: Option<&mut Rng>) {
        match &self.inodes[&inode] {
            (_, Durable::Directory(listings)) => {
                fs::create_dir(path).unwrap();
                let kept = random.as_mut().map_or(0, |random| {
                    [0, random.usize(..listings.len()), listings.len() - 1][random.usize(..3)]
                });
                for (name, inode) in &listings[kept] {
                    self.write_survivor(*inode, &path.join(name), random.as_deref_mut());
                }
            }
            (file, Durable::File(synced)) => match random {
                Some(random) => torn(synced, Content::of(file), random).write_to(path),
                None => synced.write_to(path),
            },
        }
    }
}

/// Returns what may be left of a file that had the content `synced` at its last sync.
fn torn(synced: &Content, mut newest: Content, random: &mut Rng) -> Content {
    match random.u8(..4) {
        _ if *synced == newest => newest,
        0 => synced.clone(),
        1 => newest,
        _ => {
            newest.length = random.usize(synced.length.min(newest.length)..=newest.length);
            let zeros_from = synced.bytes.len().max(newest.bytes.len()).min(newest.length);
            newest.bytes.resize(zeros_from, 0);
            let mut old = synced.bytes.clone();
            old.resize(zeros_from, 0);
            for (sector, old) in newest.bytes.chunks_mut(SECTOR_BYTES).zip(old.chunks(SECTOR_BYTES)) {
                if random.u8(..4) == 0 {
                    sector.copy_from_slice(old);
                }
            }
            newest
        }
    }
}
