//! Queries other nodes on behalf of `restore` and `recover`, which run while the local node is
//! stopped.

use trellis_consensus::Member;
use trellis_node::cluster::{SurveyResponse, survey};
use trellis_types::NodeId;

use crate::{
    config::settings::Settings,
    exit::{Exit, Failure},
    serve::security::PortSecurity,
};

/// Each queried member, with its response or the reason why there was none.
pub(crate) type PeerResponses = Vec<(Member, Result<SurveyResponse, String>)>;

/// Asks `members` for their identity and Raft state, using the node's peer TLS settings.
pub(crate) fn survey_blocking(
    settings: &Settings,
    members: Vec<Member>,
) -> Result<PeerResponses, Failure> {
    let network = PortSecurity::open(settings)?.network;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(Exit::System, error.to_string()))?;
    Ok(runtime.block_on(survey(network, members)))
}

/// Returns the other nodes that `initial_members` and `join` list. Their node IDs are unknown and
/// have the default value.
pub(crate) fn configured(settings: &Settings) -> Vec<Member> {
    let initial = settings.initial_members.iter();
    let initial = initial.filter(|(name, _)| **name != settings.name);
    let join = settings.join.iter().map(|address| (address, address));
    initial
        .chain(join)
        .map(|(name, address)| Member {
            id: NodeId::default(),
            name: name.clone(),
            address: address.clone(),
        })
        .collect()
}
