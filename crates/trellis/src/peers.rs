//! Other nodes, as a command sees them that works on the folder of one that does not run.

use trellis_consensus::Member;
use trellis_node::membership::{SurveyResponse, survey};
use trellis_types::NodeId;

use crate::{
    exit::{Exit, Failure},
    serve::security::PortSecurity,
    settings::Settings,
};

/// Who was asked, and what came of it.
pub(crate) type PeerResponses = Vec<(Member, Result<SurveyResponse, String>)>;

/// Asks them who they are.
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

/// All that the configuration names; their ids are not known.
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
