//! `list` prints registered names, one per line. With `-o`, it prints the same as `show`.

use dkc_inventory::show;

use super::show::Args as What;
use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::words::syntax::Syntax;

/// List registered names, one per line
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  list host\n  list host --group c0\n  list host -o table\n  list cluster\n  list slave --cluster c0\n  list pair\n  list config\n  list namespace -n c0"
)]
#[command(add = Syntax::new().verbs("ls").by_default("cluster").implied_options("all a A"))]
pub struct Args {
    #[command(subcommand)]
    pub what: What,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    if super::show::has_parameters(&args.what) || super::show::is_by_application(&args.what) {
        return super::show::run(session, args.what).await;
    }
    if let What::Cluster(cluster_args) = &args.what
        && cluster_args.spec
    {
        return super::show::describe(session, cluster_args);
    }
    if let Some(format) = session.settings.output {
        let listing = super::show::listing(session, &args.what).await?;
        session.ui.show(format, &listing);
        return Ok(());
    }
    let inventory = session.inventory()?;
    let names = match &args.what {
        What::Host(cluster_args) => show::list_hosts(&inventory, &cluster_args.filter())?,
        What::Cluster(cluster_args) => show::list_clusters(&inventory, &cluster_args.filter())?,
        What::Slave(cluster_args) => show::list_slaves(&inventory, &cluster_args.filter())?,
        What::Pair(cluster_args) => show::list_pairs(&inventory, &cluster_args.filter())?,
        // A bare name would not answer the question that leads here, which is where the keys are.
        What::Namespace(_) => return super::show::run(session, args.what).await,
        What::Instance(cluster_args) => {
            let nodes = super::show::nodes(&inventory, cluster_args)?;
            nodes.iter().map(ToString::to_string).collect()
        }
        What::Config(_) => show::list_configs(&inventory),
    };
    names.iter().for_each(|name| session.ui.data_line(name));
    session.say_nothing_found(names.is_empty());
    Ok(())
}
