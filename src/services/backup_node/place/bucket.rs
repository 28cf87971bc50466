//! Copies the operator's settings for a bucket into the secrets of a backup node.

use std::collections::BTreeMap;

use dkc_archive::store::BucketSettings;
use dkc_cluster::backup_node::Secrets;

use crate::errors::{CommandError, codes, remedy};

const TEMPORARY: &str = "this shell's keys are temporary, so backups would stop when they expire";
const ADVICE: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY to permanent keys for this bucket, \
                      unset AWS_SESSION_TOKEN, and run the command again";

/// Returns the plan's line. A node keeps its keys if this shell has no usable ones, so that another setting
/// can be changed without them.
pub(super) fn prepare(bucket: &str, secrets: &mut Secrets) -> Result<String, CommandError> {
    let place = format!("s3://{bucket}");
    let found = BucketSettings::of_environment(bucket)
        .and_then(|found| if found.is_temporary { Err(TEMPORARY.to_owned()) } else { Ok(found) });
    let found = match found {
        Ok(found) => found,
        Err(reason) if secrets.prepared_for.as_ref() == Some(&place) => {
            return Ok(format!("the backup node keeps its keys for {place} ({reason})"));
        }
        Err(reason) => {
            let message = format!("the backup node cannot get access to {place}");
            return Err(CommandError::unchanged(&codes::BACKUP_FILE, message)
                .cause(reason)
                .next(remedy::repeat(ADVICE)));
        }
    };
    let copied = if found.ca_bundle.is_some() { "keys, region and CA bundle" } else { "keys and region" };
    secrets.environment = found.variables;
    // The node may run as a user who has AWS files for other purposes.
    secrets.files = BTreeMap::from([
        ("AWS_CONFIG_FILE".to_owned(), found.config),
        ("AWS_SHARED_CREDENTIALS_FILE".to_owned(), String::new()),
    ]);
    secrets.files.extend(found.ca_bundle.map(|text| ("AWS_CA_BUNDLE".to_owned(), text)));
    secrets.prepared_for = Some(place);
    Ok(format!("the backup node gets a copy of this shell's {copied} for {}", found.url))
}
