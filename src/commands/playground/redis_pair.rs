//! Manages the built-in Redis pair that a playground starts with.
//!
//! The operator has not registered this pair, so it must not get in the way of the manual's examples. They
//! register a pair on the same port, and name a slave's only pair without `--listen`.
//!
//! *Invariant:* the built-in pair adds no generation, and never makes an edit of another pair fail.

use std::path::Path;

use dkc_base::ids::{Namespace, SlaveId};
use dkc_cluster::config::{Pair, Protocol};
use dkc_inventory::edit::{self, EditError, EditOutcome, RegisterPair};
use dkc_inventory::model::Inventory;

/// The file beside a playground's inventory that holds the address of the built-in pair.
const ADDRESS_FILE: &str = ".playground-redis";
const SLAVE: SlaveId = SlaveId(0);
/// The namespace that `register pair --one-slot` chooses.
const NAMESPACE: &str = "{default}";

pub(crate) struct RedisPair {
    listen: String,
}

impl RedisPair {
    pub(crate) fn new(listen: String) -> RedisPair {
        RedisPair { listen }
    }

    /// Returns `None` unless the directory holds the inventory of a playground that started with the pair.
    pub(crate) fn load(inventory_dir: &Path) -> Option<RedisPair> {
        std::fs::read_to_string(inventory_dir.join(ADDRESS_FILE)).ok().map(RedisPair::new)
    }

    pub(crate) fn save(&self, inventory_dir: &Path) -> std::io::Result<()> {
        std::fs::write(inventory_dir.join(ADDRESS_FILE), &self.listen)
    }

    /// Registers the pair without advancing the generation.
    pub(crate) fn add_to(&self, inventory: &Inventory) -> Result<Inventory, EditError> {
        let request = RegisterPair {
            id: SLAVE,
            listen: Some(self.listen.clone()),
            protocol: Some(Protocol::Redis),
            namespace: Some(namespace()),
            may_be_open: true,
            ..RegisterPair::default()
        };
        let added = edit::register_pair(inventory, &request)?.inventory;
        Ok(Inventory { generation: inventory.generation, ..added })
    }

    /// Returns the inventory without the built-in pair, or `None` if the operator has changed or removed the
    /// pair.
    pub(crate) fn remove_from(&self, inventory: &Inventory) -> Option<Inventory> {
        let built_in = Pair::new(self.listen.clone(), Protocol::Redis, namespace());
        let mut without = inventory.clone();
        let pairs = &mut without.slaves.get_mut(&SLAVE)?.pairs;
        pairs.remove(pairs.iter().position(|pair| *pair == built_in)?);
        Some(without)
    }

    /// Applies an edit of a pair as if the built-in pair did not exist, unless the edit names that pair. The
    /// built-in pair is removed if the edit needs its address.
    pub(crate) fn edit_ignoring_built_in_pair(
        &self,
        inventory: &Inventory,
        edit: impl Fn(&Inventory) -> Result<EditOutcome, EditError>,
    ) -> Result<EditOutcome, EditError> {
        let Some(without) = self.remove_from(inventory) else { return edit(inventory) };
        let mut edited = match edit(&without) {
            Err(EditError::UnknownPair { .. }) => return edit(inventory),
            Ok(edited) if !edited.is_changed => {
                return Ok(EditOutcome { lines: edited.lines, ..EditOutcome::nothing(inventory) });
            }
            result => result?,
        };
        match self.add_to(&edited.inventory) {
            Ok(restored) => edited.inventory = restored,
            Err(_) => {
                let note =
                    format!("playground: removed its Redis pair on {} to free the address", self.listen);
                edited.lines.insert(0, note);
            }
        }
        edited.inventory.generation = inventory.generation;
        Ok(EditOutcome::nothing(inventory).and(edited))
    }
}

fn namespace() -> Namespace {
    NAMESPACE.parse().expect("the constant is a valid namespace")
}

#[cfg(test)]
mod tests {
    use dkc_inventory::edit::UnregisterPair;

    use super::*;

    const MEMCACHED: &str = "127.0.0.1:18023";
    const REDIS: &str = "127.0.0.1:6379";

    /// The inventory of a playground with two slaves, without and with the built-in pair.
    fn playground() -> (RedisPair, Inventory, Inventory) {
        let (empty, data) = (Inventory::default(), Path::new("/data"));
        let plain = super::super::build_inventory(&empty, data, &[18020], &[18023, 18024]).unwrap();
        let pair = RedisPair::new(REDIS.into());
        let with_pair = pair.add_to(&plain).unwrap();
        (pair, plain, with_pair)
    }

    fn addresses(edited: &EditOutcome) -> Vec<&str> {
        edited.inventory.slaves[&SLAVE].pairs.iter().map(|pair| pair.listen.as_str()).collect()
    }

    fn redis(id: u32, listen: &str) -> RegisterPair {
        let (listen, protocol) = (Some(listen.into()), Some(Protocol::Redis));
        RegisterPair { id: SlaveId(id), listen, protocol, ..RegisterPair::default() }
    }

    #[test]
    fn a_pair_on_the_same_port_gives_the_same_inventory_as_without_the_built_in_pair() {
        let (pair, plain, with_pair) = playground();
        let public = RegisterPair {
            password: Some(dkc_cluster::config::PasswordHash::of(b"secret")),
            ..redis(0, "0.0.0.0:6379")
        };
        for request in [redis(0, REDIS), redis(1, REDIS), public] {
            let register = |inventory: &Inventory| edit::register_pair(inventory, &request);
            assert!(register(&with_pair).is_err());
            let edited = pair.edit_ignoring_built_in_pair(&with_pair, register).unwrap();
            assert_eq!(edited.inventory, register(&plain).unwrap().inventory);
            assert_eq!(edited.before, with_pair);
            assert!(edited.lines[0].contains("removed its Redis pair"), "{:?}", edited.lines);
        }
    }

    #[test]
    fn a_pair_on_another_port_leaves_the_built_in_pair_in_place() {
        let (pair, plain, with_pair) = playground();
        let register = |inventory: &Inventory| edit::register_pair(inventory, &redis(0, "127.0.0.1:7000"));
        let edited = pair.edit_ignoring_built_in_pair(&with_pair, register).unwrap();
        assert_eq!(addresses(&edited), [MEMCACHED, "127.0.0.1:7000", REDIS]);
        assert_eq!(edited.inventory.generation, plain.generation.next());
        let again = pair.edit_ignoring_built_in_pair(&edited.inventory, register).unwrap();
        assert_eq!((again.is_changed, again.inventory), (false, edited.inventory));
    }

    #[test]
    fn the_built_in_pair_is_edited_only_when_it_is_named() {
        let (pair, _, with_pair) = playground();
        let unregister = |listen: Option<&str>| {
            let request = UnregisterPair { id: SLAVE, listen: listen.map(str::to_owned) };
            pair.edit_ignoring_built_in_pair(&with_pair, |inventory| {
                edit::unregister_pair(inventory, &request)
            })
        };
        assert_eq!(addresses(&unregister(None).unwrap()), [REDIS]);
        assert_eq!(addresses(&unregister(Some(REDIS)).unwrap()), [MEMCACHED]);
        assert!(unregister(Some("127.0.0.1:1")).is_err());
    }
}
