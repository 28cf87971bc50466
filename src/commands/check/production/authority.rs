//! Judges whether the certificate authority would survive the loss of this machine.

use dkc_base::ids::{ClusterId, ClusterName};

use super::item::Item;
use crate::errors::CommandError;
use crate::local::store::Store;

pub(crate) fn judge(store: &Store, name: &ClusterName, id: ClusterId) -> Result<Item, CommandError> {
    let Some(view) = crate::local::authority::view_if_present(&store.authority_dir(), name, id)? else {
        return Ok(Item::fail("its key is not on this machine", "authority import --from FILE"));
    };
    Ok(match store.last_authority_export(&view.key_id)? {
        Some(time) => Item::unknown(
            format!("whether the export of {time} is kept on another machine"),
            "fetch that copy and test it: authority import --from FILE --dry-run",
        ),
        // The file is named after the key, because an export never overwrites the file of an earlier key.
        None => Item::fail(
            "no export of its present key is recorded here",
            format!("authority export -n {name} --to {name}-authority-{:.8}.age", view.key_id),
        ),
    })
}

#[cfg(test)]
mod tests {
    use dkc_inventory::check::Grade;

    use super::*;
    use crate::local::authority::Authority;

    #[test]
    fn only_an_export_of_the_present_key_counts() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::at(directory.path().into());
        let (name, id) = ("c0".parse().unwrap(), ClusterId(uuid::Uuid::from_u128(1)));
        judge(&store, &name, id).unwrap().assert(Grade::Fail, "not on this machine");
        let key_id = Authority::make(&store.authority_dir(), &name, id, false).unwrap().view().key_id;
        store.note_authority_export("0123").unwrap();
        judge(&store, &name, id).unwrap().assert(Grade::Fail, "no export");
        store.note_authority_export(&key_id).unwrap();
        judge(&store, &name, id).unwrap().assert(Grade::Warn, "cannot know");
    }
}
