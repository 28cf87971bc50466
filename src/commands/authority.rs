//! `authority` exports and imports an encrypted copy of a cluster's certificate authority. No host has the
//! authority's key, so such a copy is the only way to recover it.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use dkc_inventory::model::{Inventory, NodeName};
use zeroize::Zeroizing;

use super::backup::create::EncryptTo;
use crate::errors::{CommandError, Exit, codes, remedy};
use crate::execution::session::Session;
use crate::execution::{operation, passphrase};
use crate::hosts::fleet::{Fleet, HostError, STEP_LIMIT, Script, Secret};
use crate::hosts::observe;
use crate::local::authority::{
    self, Authority, AuthorityCopy, AuthorityError, COPY_MAX_BYTES, CopyError, DecryptWith, EncryptWith,
};
use crate::local::store::Claim;
use crate::words::arguments::OptionalCluster;
use crate::words::syntax::{Mark, Shape, Syntax};
use dkc_archive::seal::Identities;

const FILE_MODE: u32 = 0o600;
const ANCHORS: &str = include_str!("scripts/trust_anchors.sh");

/// Keep an encrypted copy of a cluster's certificate authority, and bring it back
///
/// The authority's key is stored only next to the inventory, and fetch cannot rebuild it. Without the key, a
/// cluster keeps serving and renews its certificates, but commands that need a new certificate fail: deploy,
/// grow, replace, tls rotate and token.
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "EXAMPLES\n  authority export -n c0 --to c0-authority.age\n  authority export -n c0 --to c0-authority.age --encrypt-to team.txt\n  \
                  authority import --from c0-authority.age\n  authority import --from c0-authority.age --identity key.txt"
)]
#[command(add = Syntax::new().nouns("authority").mark(Mark::NotOnPage))]
pub enum Args {
    /// Write the authority of a cluster into an encrypted file
    #[command(add = Syntax::new().synonyms("backup save").main("to", Shape::Any))]
    Export(ExportArgs),
    /// Restore an exported authority next to the inventory
    #[command(add = Syntax::new().synonyms("restore load").main("from", Shape::Any))]
    Import(ImportArgs),
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "The file is an age file (https://age-encryption.org/v1); age -d shows certificate and key as PEM. Anyone who can read it can \
                  join the cluster as any of its nodes. After tls rotate --ca, export again: nodes no longer trust the authority before.\n\n\
                  The file includes the revocations saved on this machine. To create a destroyed cluster again \
                  from another machine, export after destroy, so that revoked slaves stay revoked.\n\n\
                  EXAMPLES\n  authority export -n c0 --to c0-authority.age\n  authority export -n c0 --to c0-authority.age --passphrase-file /run/secrets/authority\n  \
                  authority export -n c0 --to c0-authority.age --encrypt-to age1lggyhqrw2nlhcxprm67z43rta597azn8gknawjehu9d9dl0jq3yqqvfafg"
)]
pub struct ExportArgs {
    #[command(flatten)]
    pub of: OptionalCluster,
    /// Where the copy goes; a file that exists is never overwritten
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub to: PathBuf,
    /// Encrypt to this age recipient (age1…) or to those in a file; repeatable (default: a passphrase, which
    /// is asked for)
    #[arg(long, value_name = "RECIPIENT", value_parser = EncryptTo::parse, value_hint = clap::ValueHint::FilePath)]
    pub encrypt_to: Vec<EncryptTo>,
    /// Encrypt with the passphrase in the first line of this file
    #[arg(long, value_name = "FILE", conflicts_with = "encrypt_to", value_hint = clap::ValueHint::FilePath)]
    pub passphrase_file: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "The file names its cluster, which must be in the inventory (see fetch). dkc asks the \
                  servers whether they trust this authority. An existing authority is set aside only if they no longer \
                  trust it.\n\n\
                  EXAMPLES\n  authority import --from c0-authority.age\n  authority import --from c0-authority.age --identity key.txt --dry-run"
)]
pub struct ImportArgs {
    /// The file that authority export wrote
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub from: PathBuf,
    /// File with the age identity that it is encrypted to, as age-keygen or backup key wrote it
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub identity: Option<PathBuf>,
    /// Decrypt with the passphrase in the first line of this file (default: it is asked for)
    #[arg(long, value_name = "FILE", conflicts_with = "identity", value_hint = clap::ValueHint::FilePath)]
    pub passphrase_file: Option<PathBuf>,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    match args {
        Args::Export(args) => export(session, &args),
        Args::Import(args) => import(session, &args).await,
    }
}

fn export(session: &Session, args: &ExportArgs) -> Result<(), CommandError> {
    let name = session.cluster_name(args.of.name.as_ref())?;
    let inventory = session.inventory()?;
    let cluster =
        inventory.clusters.get(&name).ok_or_else(|| unregistered_error(&format!("cluster {name}")))?;
    let copy = AuthorityCopy::load(&session.store.authority_dir(), &name, cluster.id)?;
    let key_id = Authority::open(&session.store.authority_dir(), &name, cluster.id)?.view().key_id;
    let (file, shown) = (&args.to, args.to.display());
    if file.symlink_metadata().is_ok() {
        return Err(file_error(file, "write", "it exists").next("name another file, or remove this one"));
    }
    let recipients = EncryptTo::recipients(&args.encrypt_to)?;
    let protection = match recipients.len() {
        0 => "with a passphrase".to_owned(),
        1 => "to 1 recipient".to_owned(),
        count => format!("to {count} recipients"),
    };
    if session.settings.dry_run {
        session.ui.say(&format!(
            "would write the certificate authority of {name} into {shown}, encrypted {protection}"
        ));
        return Ok(());
    }
    let readers = if recipients.is_empty() {
        let secret = passphrase::new(session, args.passphrase_file.as_deref())?;
        passphrase::check_length(&secret)?;
        EncryptWith::Passphrase(to_age_secret(&secret))
    } else {
        EncryptWith::Recipients(recipients)
    };
    let written = copy
        .encrypt(&readers)
        .and_then(|sealed| dkc_platform::durable_file::replace(file, &sealed, FILE_MODE));
    written.map_err(|error| file_error(file, "write", &error.to_string()))?;
    session.ui.say(&format!("{shown}: the certificate authority of {name}, encrypted {protection}"));
    session.ui.say("keep this file on another machine, and store its passphrase or key separately");
    if session.store.note_authority_export(&key_id).is_err() {
        session.ui.warn("cannot record the export beside the inventory, so check --production will miss it");
    }
    Ok(())
}

async fn import(session: &mut Session, args: &ImportArgs) -> Result<(), CommandError> {
    let copy = read_copy(session, args)?;
    let name = &copy.cluster;
    let inventory = session.inventory()?;
    check_cluster(&inventory, &copy)?;
    let root = session.store.authority_dir();
    let (trust, is_successor) = match copy.is_stored_in(&root) {
        Ok(true) if !copy.adds_revocations(&root)? => {
            return session.nothing_to_do(&format!("{name}: its certificate authority is there already"));
        }
        Err(present @ AuthorityError::Present { .. }) => {
            match query_trust(session, &inventory, &copy).await {
                Ok(trust) if trust.is_only_authority() => (trust, true),
                _ => return Err(present.into()),
            }
        }
        Err(error) => return Err(error.into()),
        Ok(_) => (query_trust(session, &inventory, &copy).await?, false),
    };
    if session.settings.dry_run {
        session.ui.say(&format!("would import the certificate authority of {name}; {}", trust.describe()));
        return Ok(());
    }
    let _claimed = session.store.claim([Claim::Cluster(name.clone())].into(), &session.line)?;
    if is_successor {
        authority::retire(&root, name, copy.id)?;
        session
            .ui
            .say(&format!("{name}: the servers no longer trust the former authority, so it is set aside"));
    }
    copy.place(&root, trust.other.as_deref())?;
    session.ui.say(&format!("{name}: its certificate authority is imported; {}", trust.describe()));
    // The file is an export of this key. If the note fails, `check --production` only asks for another one.
    if let Ok(authority) = Authority::open(&root, name, copy.id) {
        let _ = session.store.note_authority_export(&authority.view().key_id);
    }
    if trust.other.is_some() {
        session.ui.say(&format!("{name}: it was being replaced; tls rotate -n {name} --ca ends that"));
    }
    Ok(())
}

/// Reads and decrypts the file named by `--from`.
fn read_copy(session: &Session, args: &ImportArgs) -> Result<AuthorityCopy, CommandError> {
    let file = args.from.as_path();
    let mut sealed = Vec::new();
    let read = fs::File::open(file).and_then(|from| from.take(COPY_MAX_BYTES + 1).read_to_end(&mut sealed));
    read.map_err(|error| file_error(file, "read", &error.to_string()))?;
    if sealed.len() as u64 > COPY_MAX_BYTES {
        return Err(file_error(file, "use", "it is too large for an authority"));
    }
    let refused = |error: CopyError| match error {
        CopyError::OtherKeys | CopyError::WrongPassphrase => locked_error(file, &error.to_string()),
        error => file_error(file, "use", &error.to_string()),
    };
    let opener = match (AuthorityCopy::wants_passphrase(&sealed).map_err(refused)?, &args.identity) {
        (true, None) => {
            let secrets = passphrase::known(session, args.passphrase_file.as_deref())?;
            return decrypt_with_any(&secrets, &sealed).map_err(refused);
        }
        (true, Some(_)) => return Err(locked_error(file, "it is encrypted with a passphrase, not to a key")),
        (false, Some(identity)) => DecryptWith::Identities(Identities::read(identity)?),
        (false, None) => {
            let error = locked_error(file, "it is encrypted to public keys");
            return Err(error.next("--identity FILE, with the secret key of one of them"));
        }
    };
    AuthorityCopy::open(&sealed, &opener).map_err(refused)
}

/// Decrypts `sealed` with the first passphrase that fits. Any error other than a wrong passphrase ends the
/// search.
fn decrypt_with_any(secrets: &[Secret], sealed: &[u8]) -> Result<AuthorityCopy, CopyError> {
    let mut opened = Err(CopyError::WrongPassphrase);
    for secret in secrets {
        opened = AuthorityCopy::open(sealed, &DecryptWith::Passphrase(to_age_secret(secret)));
        if !matches!(opened, Err(CopyError::WrongPassphrase)) {
            break;
        }
    }
    opened
}

fn to_age_secret(secret: &Secret) -> age::secrecy::SecretString {
    Zeroizing::new(secret.reveal().to_owned()).as_str().into()
}

/// Checks that the copy's cluster is in the inventory. The id must match too, because another cluster may
/// have the same name.
fn check_cluster(inventory: &Inventory, copy: &AuthorityCopy) -> Result<(), CommandError> {
    let name = &copy.cluster;
    match inventory.clusters.get(name) {
        Some(cluster) if cluster.id == copy.id => Ok(()),
        Some(cluster) => Err(foreign_error(format!("the file has the authority of another cluster {name}"))
            .cause(format!("its id is {}, and {} in the inventory", copy.id, cluster.id))
            .next("use the file of this cluster, or another --inventory")),
        None => Err(unregistered_error(&format!("cluster {name}, whose authority the file has,"))
            .next(remedy::repeat("fetch HOST, with a host of that cluster; then run the command again"))),
    }
}

/// The result of asking the servers whether they trust an authority.
struct Trust {
    queried: usize,
    trusting: usize,
    /// The certificate of a second authority that the servers also trust, during a rotation.
    other: Option<String>,
}

impl Trust {
    /// Returns whether most servers have answered, and they trust no other authority.
    fn is_only_authority(&self) -> bool {
        2 * self.trusting > self.queried && self.other.is_none()
    }

    fn describe(&self) -> String {
        match self.queried {
            0 => "no server is installed yet".into(),
            queried => format!("{} of {queried} servers answered, and all of these trust it", self.trusting),
        }
    }
}

/// Asks the servers for their trust anchors, and fails if an installed server does not trust the copy. A node
/// with a certificate from an untrusted authority would be cut off from the cluster.
async fn query_trust(
    session: &Session,
    inventory: &Inventory,
    copy: &AuthorityCopy,
) -> Result<Trust, CommandError> {
    let name = &copy.cluster;
    let servers = inventory.servers_of(name);
    operation::connect(session, inventory, &servers).await;
    let (replies, silent) =
        operation::ask_each(session, &servers, |node| read_trust_anchors(&session.fleet, inventory, node))
            .await?;
    let installed: Vec<_> = replies.iter().filter(|(_, anchors)| !anchors.is_empty()).collect();
    if installed.is_empty() && (inventory.is_bootstrapped(name) || !silent.is_empty()) {
        let error = CommandError::unchanged(
            &codes::NO_SERVER,
            format!("no server of {name} reports its trusted CAs"),
        )
        .next(remedy::repeat("run the command again when one of its hosts answers"));
        return Err(error.causes(silent).exit(Exit::Unreachable));
    }
    let judged = installed.iter().map(|(node, anchors)| (node, copy.other_trusted_authorities(anchors)));
    let (trusting, not): (Vec<_>, Vec<_>) = judged.partition(|(_, others)| others.is_some());
    if !not.is_empty() {
        let error = foreign_error(format!(
            "{} of {} servers do not trust this authority of {name}",
            not.len(),
            replies.len()
        ))
        .next(format!("use the file that was exported after the last tls rotate -n {name} --ca"));
        return Err(error.causes(not.iter().map(|(node, _)| format!("{node} trusts another one"))));
    }
    let other = trusting.iter().find_map(|(_, others)| others.as_ref()?.first().cloned());
    let queried = if installed.is_empty() { 0 } else { servers.len() };
    Ok(Trust { queried, trusting: trusting.len(), other })
}

/// Reads the certificates of the authorities that a node trusts. The text is empty if it is not installed.
pub(super) async fn read_trust_anchors(
    fleet: &Fleet,
    inventory: &Inventory,
    node: &NodeName,
) -> Result<String, HostError> {
    let (host, dir) = observe::home_of(fleet, inventory, node).await?;
    Ok(host.must(Script::new("the trust anchors", ANCHORS, &[&dir], STEP_LIMIT)).await?.text())
}

fn unregistered_error(message: &str) -> CommandError {
    CommandError::unchanged(&codes::UNKNOWN_CLUSTER, format!("{message} is not registered"))
}

fn file_error(file: &Path, message: &str, reason: &str) -> CommandError {
    let message = format!("cannot {message} {}", file.display());
    CommandError::unchanged(&codes::AUTHORITY_FILE, message).cause(reason)
}

fn locked_error(file: &Path, reason: &str) -> CommandError {
    CommandError::unchanged(&codes::AUTHORITY_LOCKED, format!("cannot read {}", file.display())).cause(reason)
}

fn foreign_error(message: String) -> CommandError {
    CommandError::unchanged(&codes::AUTHORITY_FOREIGN, message)
}
