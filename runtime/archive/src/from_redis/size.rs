//! Determines the size of the keys that a migration would store. It changes neither side.

use std::collections::BTreeMap;

use dkc_base::ids::Namespace;
use dkc_inventory::planning::forecast::Growth;
use dkc_tablet::rows::ROW_OVERHEAD_BYTES;

use super::interface::MigrateError;
use super::migration::Migration;
use super::remaining;
use super::source::KeyScan;
use crate::growth::GrowthMeter;

/// The facts about a migration that are known without reading its keys.
#[derive(Debug)]
pub struct Outline {
    /// The namespaces that get keys.
    pub namespaces: Vec<Namespace>,
    /// The memory that the source uses, if it tells.
    pub memory_bytes: Option<u64>,
    /// Whether an interrupted migration has already stored its first copy.
    pub is_copied: bool,
}

#[derive(Debug)]
pub struct DatabaseToMigrate {
    pub number: u64,
    pub namespace: Namespace,
    pub keys: u64,
    /// The approximate size by which the keys would count towards a quota.
    pub bytes: u64,
}

pub(crate) fn outline(migration: &mut Migration<'_>) -> Result<Outline, MigrateError> {
    let (databases, _) = migration.moving_databases()?;
    Ok(Outline {
        namespaces: databases.into_iter().map(|database| migration.target.namespace(database)).collect(),
        memory_bytes: migration.source.memory_bytes()?,
        is_copied: !migration.options.starts_over && !migration.state.get().positions.is_empty(),
    })
}

/// Measures the keys to migrate. The migration's target records each key that cannot be migrated.
pub(crate) fn measure(
    migration: &mut Migration<'_>,
) -> Result<(Vec<DatabaseToMigrate>, Growth), MigrateError> {
    let (options, shell) = (migration.options, migration.shell);
    let (databases, total) = migration.moving_databases()?;
    let present: u64 =
        databases.iter().map(|number| migration.target.count(*number)).sum::<Result<_, _>>()?;
    let (mut scan, mut seen) = (KeyScan::new(&migration.source, databases.into_iter()), 0);
    let mut sizes = BTreeMap::<u64, u64>::new();
    let mut meter = GrowthMeter::new(false, dkc_platform::clock::now_ms());
    shell.begin("check", total);
    while let Some(keys) = scan.next_page(&mut migration.source)? {
        shell.check_stop()?;
        seen += keys.len() as u64;
        let Migration { source, target, .. } = &mut *migration;
        let keys = if options.keeps_existing { remaining::unsettled_keys(target, keys)? } else { keys };
        source.fetch(keys, false, &mut |fetched| {
            let Some(saved) = fetched.value else { return Ok(()) };
            let bytes = saved.key.len() + saved.content.as_ref().map_or(0, |content| content.size_bytes());
            let refusal = if options.keeps_existing { remaining::refusal(target, &saved) } else { None };
            match refusal.map_or_else(|| target.limits().records(saved), Err) {
                Err(reason) => drop(target.left_out.insert(fetched.key, reason)),
                Ok(records) => {
                    let namespace = target.namespace(fetched.key.0);
                    records.iter().for_each(|record| meter.add(&namespace, record, 0));
                    *sizes.entry(fetched.key.0).or_default() += bytes as u64 + ROW_OVERHEAD_BYTES;
                }
            }
            Ok(())
        })?;
        shell.advance(seen.min(total), "keys".into());
    }
    shell.end(dkc_base::text::count(seen, "key"));
    let mut growth = meter.growth();
    if present > 0 && !options.keeps_existing {
        growth.replace_present_keys();
    }
    let moving = |(number, keys)| {
        let bytes = sizes.get(&number).copied().unwrap_or(0);
        Some(DatabaseToMigrate { number, namespace: options.namespace_of(number)?, keys, bytes })
    };
    Ok((migration.source.databases()?.into_iter().filter_map(moving).collect(), growth))
}
