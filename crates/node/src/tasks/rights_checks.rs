//! Performs the checks that the requests of restricted sessions wait for (ADR 0035).

use std::sync::Arc;

use trellis_consensus::time;
use trellis_types::TubeName;
use trellis_wire::beanstalk::ProtocolError;

use crate::{
    ClientRights, SessionReply, TubeKind,
    context::{NodeContext, RunningParts},
    refusals,
    rights::KEEP_TUBE,
    session::{PendingRead, ReadQuery, RightsCheck},
};

/// Starts the permission checks that can run without a Raft read index, and removes them from
/// `reads`.
pub(super) fn start_local_checks(
    context: &Arc<NodeContext>,
    running: &RunningParts,
    reads: &mut Vec<PendingRead>,
) {
    reads.retain(|read| match &read.query {
        ReadQuery::Rights(RightsCheck::RefusedReserve) => {
            tokio::spawn(refuse_reserve(context.clone(), read.clone()));
            false
        }
        ReadQuery::Rights(RightsCheck::Share(tube, rights)) => {
            tokio::spawn(check_share(
                context.clone(),
                running.clone(),
                read.clone(),
                tube.clone(),
                rights.clone(),
            ));
            false
        }
        _ => true,
    });
}

/// Completes the checks that look up a job's tube, and removes them from `reads`. The node must
/// have applied the log up to a read index, because an older state could lack a job, or show the
/// job in a tube that it has left.
pub(super) fn check_jobs(
    context: &Arc<NodeContext>,
    running: &RunningParts,
    reads: &mut Vec<PendingRead>,
) {
    reads.retain(|read| {
        let ReadQuery::Rights(RightsCheck::Job(job)) = read.query else {
            return true;
        };
        let job = running
            .consensus
            .with_machine(|machine| machine.job(job, machine.now()));
        if context.with_sessions(|table| table.on_job_checked(read, job, time::now())) {
            tokio::spawn(refuse_job(context.clone(), read.clone()));
        }
        false
    });
}

async fn delay_refusal(context: &NodeContext) {
    tokio::time::sleep(refusals::REFUSAL_DELAY.min(context.settings.commit_timeout / 2)).await;
}

async fn refuse_job(context: Arc<NodeContext>, read: PendingRead) {
    delay_refusal(&context).await;
    context.with_sessions(|table| table.refuse_job(&read, time::now()));
}

async fn refuse_reserve(context: Arc<NodeContext>, read: PendingRead) {
    delay_refusal(&context).await;
    let refusal = SessionReply::Invalid(ProtocolError::UnknownCommand);
    context.with_sessions(|table| table.complete_read(&read, refusal, time::now()));
}

async fn check_share(
    context: Arc<NodeContext>,
    running: RunningParts,
    read: PendingRead,
    tube: TubeName,
    rights: Arc<ClientRights>,
) {
    // The prefix keeps the name apart from the token IDs and addresses of HTTP clients.
    let owner = format!("client {}", rights.name);
    let is_own = |name: &TubeName| rights.allows(KEEP_TUBE, name.as_str());
    let claim =
        context
            .tube_shares
            .claim(&running.consensus, &owner, (TubeKind::Tube, &tube), is_own);
    match claim.await {
        Ok(()) => context.with_sessions(|table| table.pass_check(&read, time::now())),
        Err(error) => {
            refusals::report_share(&rights, error);
            context.with_sessions(|table| {
                table.complete_read(&read, SessionReply::OutOfMemory, time::now())
            });
        }
    }
}
