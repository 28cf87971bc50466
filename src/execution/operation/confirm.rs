//! Shows a plan and asks the operator to confirm it. This is the second stage of an operation.

use dkc_inventory::model::Inventory;
use dkc_inventory::planning::{Danger, Plan};

use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::ui::Format;

/// Prints the plan as the result of a dry run, in the selected output format.
pub(crate) fn show_dry_run(session: &Session, inventory: &Inventory, plan: &Plan) {
    let text = match session.settings.output {
        Some(Format::Json | Format::Jsonl) => {
            serde_json::to_string(plan).map(|text| text + "\n").unwrap_or_default()
        }
        Some(Format::Yaml) => serde_yaml::to_string(plan).unwrap_or_default(),
        _ => session.plan_text_for(inventory, plan),
    };
    session.ui.set_paging(session.is_interactive);
    session.ui.data(&text);
}

/// Asks for the confirmation that the plan's danger requires.
pub(crate) fn confirm(session: &Session, plan: &Plan) -> Result<(), CommandError> {
    session.ui.offering(plan.text(), || match (plan.danger, &plan.confirm) {
        (Danger::Read, _) => Ok(()),
        (Danger::LosesData, Some(word)) => session.confirm_word(plan.warning(), word),
        _ => session.confirm("Apply?"),
    })
}
