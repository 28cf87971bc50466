//! Exports a namespace and its Redis databases as an RDB file.

use dkc_archive::rdb_export::RdbExport;
use dkc_cluster::config::DATABASES;
use dkc_cluster::control::ExportedRecord;
use dkc_resp::settings::USERS;

use super::export_sink::{Sink, check_flags};
use super::export_snapshot::with_snapshot;
use super::namespaces::check_empty_export;
use super::server::Server;
use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::ui::numbers;

pub(crate) async fn run(
    session: &Session,
    server: &mut Server,
    mut export: RdbExport,
    prefix: &str,
    mut sink: Sink<'_>,
) -> Result<(), CommandError> {
    let cluster = &server.cluster.clone();
    let (task, namespace) = (format!("export of {cluster}"), server.namespace.clone());
    // On a terminal, progress lines would be mixed with an export to standard output.
    let progress = matches!(sink, Sink::File { .. }).then(|| session.ui.progress(session.settings.output));
    if let Some(progress) = &progress {
        progress.begin(&task, server.count().await?);
    }
    with_snapshot(session, server, async |snapshot| {
        let settings = snapshot.records(&namespace.settings()).await?;
        export.add_settings(&settings).map_err(CommandError::bug)?;
        if settings.iter().any(|record| record.key.to_bytes().is_ok_and(|key| key == USERS.as_bytes())) {
            session.ui.warn(&format!("the export lacks the users of {namespace}; data user list shows them"));
        }
        // A name that is too long for the suffix has no other databases.
        for (number, database) in
            (0..DATABASES).map_while(|number| Some((number, namespace.database(number).ok()?)))
        {
            export.begin_database(number.into());
            let take = |records: Vec<ExportedRecord>| {
                sink.write(&export.add(&records).map_err(CommandError::bug)?)?;
                let keys = export.report.keys;
                progress.iter().for_each(|progress| progress.advance(&task, keys, "keys"));
                Ok(())
            };
            snapshot.read(&database, take).await?;
        }
        Ok(())
    })
    .await?;
    let (end, report) = export.finish();
    sink.write(&end)?;
    sink.finish()?;
    progress.iter().for_each(|progress| progress.end(&task, &numbers::count(report.keys, "key"), true));
    if report.keys == 0 {
        check_empty_export(session, server, prefix).await?;
    }
    match report.without_field_expiry {
        (0, _) => check_flags(report.with_flags),
        (count, named) => {
            Err(CommandError::new(&codes::DATA_REFUSED, "hash fields are exported without their expiry")
                .cause(format!("{}, such as {}", numbers::count(count, "key"), named.join(" ")))
                .cause("Redis and Valkey have no common format for it")
                .now("all keys and values are exported")
                .next("data export --format rdb-redis     (or rdb-valkey)"))
        }
    }
}
