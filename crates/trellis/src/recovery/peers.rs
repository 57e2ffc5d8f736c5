//! Queries other nodes on behalf of `restore` and `recover`, which run while the local node is
//! stopped.

use trellis_consensus::Member;
use trellis_node::cluster::{NoResponse, SurveyResponse, survey};
use trellis_rpc::Reachability;
use trellis_types::NodeId;

use crate::{
    config::settings::Settings,
    exit::{Exit, Failure},
    serve::security::PortSecurity,
};

/// Each queried member, with its response or the reason why there was none.
pub(crate) type PeerResponses = Vec<(Member, Result<SurveyResponse, NoResponse>)>;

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

/// Returns a warning line for each unreachable member. Such a member causes no refusal, because
/// lost machines are the usual reason to restore or recover.
pub(crate) fn unreachable_warnings(responses: &PeerResponses) -> String {
    responses.iter().filter_map(|(member, result)| match result {
        Err(failure) if failure.reachability == Reachability::Unreachable => Some(format!(
            "warning: {} is unreachable from here and may still be serving; make sure that it is stopped before you \
             start this node, or two clusters could run the same jobs\n",
            member.address
        )),
        _ => None,
    }).collect()
}

/// Returns a refusal if a member has not responded but may be running.
pub(crate) fn unanswered(responses: &PeerResponses) -> Option<String> {
    responses.iter().find_map(|(member, result)| match result {
        Err(failure) if failure.reachability.may_be_running() => Some(format!(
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

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::*;

    #[test]
    fn only_a_refused_connection_shows_that_a_member_is_stopped() {
        for (kind, warns, refuses) in [
            (ErrorKind::ConnectionRefused, false, false),
            (ErrorKind::TimedOut, true, false),
            (ErrorKind::Other, false, true),
        ] {
            let member = Member {
                id: NodeId::default(),
                name: "n2".to_owned(),
                address: "n2:11301".to_owned(),
            };
            let failure = NoResponse {
                reason: kind.to_string(),
                reachability: kind.into(),
            };
            let responses = vec![(member, Err(failure))];
            assert_eq!(unreachable_warnings(&responses).contains("n2:11301"), warns);
            assert_eq!(unanswered(&responses).is_some(), refuses);
        }
    }
}
