//! `backup forget` removes a place that is gone from the remembered places.
//!
//! *Invariant:* a place that still shows backups is never forgotten, and no file is deleted.

use dkc_archive::BackupLocation;

use super::{deleted, format_from_option, places};
use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::words::syntax::{Mark, Syntax};

/// Forget a place whose backups are gone
///
/// dkc remembers where backups were made, and refuses to choose the latest one while such a place cannot be
/// read. This command deletes no file.
#[derive(Debug, clap::Args)]
#[command(after_help = "EXAMPLES\n  backup forget --from /mnt/old-disk", add = Syntax::new().mark(Mark::YieldsToCluster))]
pub struct Args {
    /// The place: a directory, ssh://HOST/DIR or s3://BUCKET/PREFIX
    #[arg(long, value_name = "PLACE", value_parser = BackupLocation::parse)]
    from: BackupLocation,
}

pub(crate) async fn run(session: &mut Session, Args { from }: Args) -> Result<(), CommandError> {
    let name = |place: &BackupLocation| place.to_string().trim_end_matches('/').to_owned();
    let mut known = places::remembered(session, None)?;
    let Some(at) = known.iter().position(|place| name(&place.location) == name(&from)) else {
        return Err(CommandError::unchanged(&codes::NO_BACKUP, format!("{from} is not a remembered place"))
            .causes(known.iter().map(|place| format!("dkc remembers {}", place.location)))
            .next("backup list"));
    };
    let (place, inventory) = (known.swap_remove(at), session.inventory()?);
    if place.backups().is_ok_and(|backups| !backups.is_empty()) {
        let list = format!("backup list{}", format_from_option(session, Some(&from))?);
        return Err(CommandError::unchanged(&codes::NO_BACKUP, format!("{from} still has backups"))
            .cause("dkc forgets a place when you delete its last backup")
            .next(list));
    }
    if let Some(user) = place.users.iter().find(|user| {
        places::of_backup_node(&inventory, &user.name).is_some_and(|own| name(&own) == name(&from))
    }) {
        let cluster = &user.name;
        return Err(CommandError::unchanged(
            &codes::NO_BACKUP,
            format!("the backup node of {cluster} writes to {from}"),
        )
        .next(format!("backup enable -n {cluster} --to PLACE"))
        .also(format!("backup disable -n {cluster}")));
    }
    if session.settings.dry_run {
        session.ui.say(&format!("would forget {from}"));
        return Ok(());
    }
    session.confirm(&format!("Forget {from}? The word latest then ignores the backups that were there."))?;
    for user in &place.users {
        deleted::correct(session, &place.location, &(user.name.clone(), user.id), user.newest_ms, 0).await?;
    }
    session.ui.say(&format!("{from} is forgotten"));
    Ok(())
}
