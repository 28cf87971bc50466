//! Validates `replace`, in which one member joins and another leaves in a single merge.
//! [`super::change_members()`] makes the plan itself.

use dkc_base::ids::{ClusterName, MemberNo, NodeAddress};

use super::{PlanRefusals, Refusal};
use crate::wanted::model::Inventory;
use crate::wording::error_ids;

/// Refuses a replacement at the address of the member that it replaces. A removed member can never rejoin.
pub fn check_replacement(
    inventory: &Inventory,
    cluster: &ClusterName,
    number: MemberNo,
    address: &NodeAddress,
) -> Result<(), PlanRefusals> {
    match inventory.server(cluster, number) {
        Some(server) if server.address == *address => Err(Refusal::own_address(address, number).into()),
        _ => Ok(()),
    }
}

impl Refusal {
    pub(crate) fn own_address(address: &NodeAddress, number: MemberNo) -> Refusal {
        Refusal::new(
            error_ids::OWN_ADDRESS,
            format!("{address} is the address of No.{number}, the server to replace"),
        )
        .advise(["use another host or port: a removed server cannot rejoin".into()])
    }
}
