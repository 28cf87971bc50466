//! Copies the operator's settings for a bucket into the secrets of a backup node.

use std::collections::BTreeMap;

use dkc_archive::store::{BucketSettings, INSTANCE_ROLE_VARIABLE};
use dkc_cluster::backup_node::Secrets;

use super::Access;
use crate::errors::{CommandError, codes, remedy};

const TEMPORARY: &str = "this shell's keys are temporary, so backups would stop when they expire";
const ADVICE: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY to permanent keys for this bucket, \
                      unset AWS_SESSION_TOKEN, and run the command again; on EC2, add --instance-role";
const KEY_VARIABLES: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];

/// Returns the plan's line. A node keeps its keys if this shell has no usable ones, so that another setting
/// can be changed without them.
pub(super) fn prepare(bucket: &str, access: &Access, secrets: &mut Secrets) -> Result<String, CommandError> {
    let place = format!("s3://{bucket}");
    let is_prepared = secrets.prepared_for.as_ref() == Some(&place);
    if is_prepared && secrets.environment.contains_key(INSTANCE_ROLE_VARIABLE) && !access.is_renewed {
        return Ok(format!("the backup node keeps using its host's instance role for {place}"));
    }
    let found = match &access.role_url {
        Some(url) => BucketSettings::with_instance_role(bucket, url),
        None => BucketSettings::of_environment(bucket),
    };
    let found =
        found.and_then(|found| if found.is_temporary { Err(TEMPORARY.to_owned()) } else { Ok(found) });
    let found = match found {
        Ok(found) => found,
        Err(reason) if is_prepared && access.role_url.is_none() => {
            return Ok(format!("the backup node keeps its keys for {place} ({reason})"));
        }
        Err(reason) => {
            let message = format!("the backup node cannot get access to {place}");
            return Err(CommandError::unchanged(&codes::BACKUP_FILE, message)
                .cause(reason)
                .next(remedy::repeat(ADVICE)));
        }
    };
    let copied = match (found.variables.contains_key(INSTANCE_ROLE_VARIABLE), found.ca_bundle.is_some()) {
        (true, _) => "the keys of its host's instance role",
        (false, true) => "a copy of this shell's keys, region and CA bundle",
        (false, false) => "a copy of this shell's keys and region",
    };
    secrets.environment = found.variables;
    // The node may run as a user who has AWS files for other purposes.
    secrets.files = BTreeMap::from([
        ("AWS_CONFIG_FILE".to_owned(), found.config),
        ("AWS_SHARED_CREDENTIALS_FILE".to_owned(), String::new()),
    ]);
    secrets.files.extend(found.ca_bundle.map(|text| ("AWS_CA_BUNDLE".to_owned(), text)));
    secrets.prepared_for = Some(place);
    Ok(format!("the backup node gets {copied} for {}", found.url))
}

/// Returns whether this shell has permanent keys for the bucket that differ from the node's.
pub(super) fn has_other_keys(bucket: &str, secrets: &Secrets) -> bool {
    let own = BucketSettings::of_environment(bucket).ok().filter(|own| !own.is_temporary);
    let differs = |name: &str| {
        let both = own.as_ref().and_then(|own| own.variables.get(name)).zip(secrets.environment.get(name));
        both.is_some_and(|(own, of_node)| own != of_node)
    };
    KEY_VARIABLES.into_iter().any(differs)
}
