//! Queries other nodes on behalf of `restore` and `recover`, which run while the local node is
//! stopped.

use std::{io::ErrorKind, sync::Arc};

use futures::future::join_all;
use trellis_consensus::Member;
use trellis_node::cluster::{SurveyResponse, survey};
use trellis_rpc::Network;
use trellis_types::NodeId;

use crate::{
    config::settings::Settings,
    exit::{Exit, Failure},
    serve::security::PortSecurity,
};

/// Each queried member, with its response or the reason why there was none.
pub(crate) type PeerResponses = Vec<(Member, Result<SurveyResponse, NoResponse>)>;

/// Why a member did not respond.
pub(crate) struct NoResponse {
    pub(crate) reason: String,
    /// Whether nothing accepts connections at its address. Otherwise the member may be serving.
    is_absent: bool,
}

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
    let results = runtime.block_on(survey(Arc::clone(&network), members));
    let network = network.as_ref();
    let responses = results.into_iter().map(|(member, result)| async move {
        let result = match result {
            Ok(response) => Ok(response),
            Err(reason) => Err(probe(network, &member.address, reason).await),
        };
        (member, result)
    });
    Ok(runtime.block_on(join_all(responses)))
}

/// Finds out whether anything listens at an address where a hello has failed for `reason`.
async fn probe(network: &dyn Network, address: &str, reason: String) -> NoResponse {
    match network.probe(address).await {
        Ok(()) => NoResponse {
            reason: format!("accepts connections but does not answer: {reason}"),
            is_absent: false,
        },
        // Any other error, such as a lack of file descriptors, says nothing about the member.
        Err(error) => NoResponse {
            reason,
            is_absent: matches!(
                error.kind(),
                ErrorKind::ConnectionRefused
                    | ErrorKind::HostUnreachable
                    | ErrorKind::NetworkUnreachable
                    | ErrorKind::NotFound
                    | ErrorKind::TimedOut
            ),
        },
    }
}

/// Returns a refusal if a member has not responded but may be running.
pub(crate) fn unanswered(responses: &PeerResponses) -> Option<String> {
    responses.iter().find_map(|(member, result)| match result {
        Err(failure) if !failure.is_absent => Some(format!(
            "cannot tell whether {} at {} is still serving ({}); with peer TLS, pass the node's configuration with \
             --config FILE; otherwise check the certificates and peer_allow, and stop that process if it hangs; if you \
             are sure that no node of the cluster runs there, pass --force",
            member.name, member.address, failure.reason
        )),
        _ => None,
    })
}

/// Returns the other nodes that `initial_members` and `join` list. Their node IDs are unknown and
/// have the default value.
pub(crate) fn configured(settings: &Settings) -> Vec<Member> {
    let initial = settings.initial_members.iter();
    let initial = initial.filter(|(name, _)| **name != settings.name);
    let join = settings.join.iter().map(|address| (address, address));
    initial
        .chain(join)
        .filter(|(_, address)| **address != settings.peer_address)
        .map(|(name, address)| Member {
            id: NodeId::default(),
            name: name.clone(),
            address: address.clone(),
        })
        .collect()
}
