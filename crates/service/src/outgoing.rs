//! Pauses and resumes all webhooks and schedules.

use trellis_api::{
    Problem, Request,
    cluster::{Outgoing, OutgoingState},
    routes,
};

use crate::{context::Context, error::command_problem, routing::fan_out::GROUP_TIMEOUT};

pub(crate) async fn show(
    cx: &Context<'_>,
    _: Request<routes::ShowOutgoing>,
) -> Result<Outgoing, Problem> {
    cx.local.catch_up().await?;
    combine_groups(cx).await
}

pub(crate) async fn pause(
    cx: &Context<'_>,
    _: Request<routes::PauseOutgoing>,
) -> Result<Outgoing, Problem> {
    cx.local
        .push()?
        .set_paused(true)
        .await
        .map_err(command_problem)?;
    combine_groups(cx).await
}

pub(crate) async fn resume(
    cx: &Context<'_>,
    _: Request<routes::ResumeOutgoing>,
) -> Result<Outgoing, Problem> {
    cx.local
        .push()?
        .set_paused(false)
        .await
        .map_err(command_problem)?;
    combine_groups(cx).await
}

/// Repeats the request in the other groups. The combined state is `On` only if it is `On` in every
/// group that responded.
async fn combine_groups(cx: &Context<'_>) -> Result<Outgoing, Problem> {
    let state = match cx.local.push()?.outgoing() {
        trellis_push::OutgoingMode::On => OutgoingState::On,
        trellis_push::OutgoingMode::Paused => OutgoingState::Paused,
        trellis_push::OutgoingMode::Restored => OutgoingState::Restored,
    };
    let (responses, silent_groups) = cx.query_other_groups::<Outgoing>(GROUP_TIMEOUT).await;
    let mut states = [state]
        .into_iter()
        .chain(responses.iter().map(|other| other.state));
    Ok(Outgoing {
        state: states
            .find(|other| *other != OutgoingState::On)
            .unwrap_or(OutgoingState::On),
        silent_groups,
    })
}
