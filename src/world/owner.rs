//! Runs scripts as the user that owns a node's directory, which is the login user or the cluster's system
//! user. Root is used only to switch to that user, so a symlink in the directory cannot redirect a write by
//! root.

use super::{Host, Output, Script, WorldError};
use crate::with_root;

/// A script that runs another script as the directory's owner. Arguments: $1 directory, $2 timeout in
/// seconds, $3 the script, then that script's arguments.
const AS_OWNER: &str = with_root!(
    r#"dir=$1 limit=$2 script=$3; shift 3
set_owner() { owner=${3:-}; }
set_owner $(exec ls -ld "$dir" 2>/dev/null)
case $owner in dkc-*) [ "$owner" = "$(id -un)" ] && owner=;; *) owner=;; esac
[ -n "$owner" ] || { eval "$script"; exit; }
# The limit is root's to keep: the login user could not end what runs as somebody else.
as_root timeout -k 5 "$limit" setpriv --reuid "$owner" --regid "$(id -g "$owner")" --clear-groups \
  env -i PATH="$PATH" sh -c "umask 022
$script" dkc "$@""#
);

impl Host {
    /// Runs the script as the owner of a node's directory, or as the login user if the directory does not
    /// exist.
    pub async fn run_as_owner(&self, dir: &str, script: Script<'_>) -> Result<Output, WorldError> {
        let limit_s = script.limit.as_secs().max(1).to_string();
        let mut arguments = vec![dir, limit_s.as_str(), script.text];
        arguments.extend(script.arguments);
        self.run(Script { text: AS_OWNER, arguments: &arguments, ..script }).await
    }
}
