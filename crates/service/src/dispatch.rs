//! Maps each operation to its implementation.

use futures::future::BoxFuture;
use trellis_api::{
    Code, Operation, Params, Problem, RawResponse, Request,
    routes::{self, OperationId},
};

use crate::{
    auth,
    context::{Context, Reply},
    failed_jobs, history, messages, outgoing, queues, schedules, stats,
};

/// Parses a request and executes it in this group.
pub(crate) fn execute<'a>(
    cx: &'a Context<'a>,
    id: OperationId,
    params: &'a Params<'a>,
) -> BoxFuture<'a, Result<RawResponse, Problem>> {
    macro_rules! dispatch {
        ($($operation:ident => $function:path,)+) => {
            match id {$(
                OperationId::$operation => Box::pin(async move {
                    type Selected = routes::$operation;
                    let request = Request::<Selected>::decode(cx.raw, params)?;
                    let reply: Reply<<Selected as Operation>::Response> = $function(cx, request).await?.into();
                    Ok(reply.encode(&Selected::ROUTE))
                }),
            )+}
        };
    }
    dispatch! {
        ListQueues => queues::list::list,
        ShowQueue => queues::settings::show,
        PutQueue => queues::settings::put,
        PatchQueue => queues::settings::patch,
        ConvertTube => queues::convert::convert,
        DeleteQueue => queues::delete::delete,
        PreviewQueue => queues::preview::preview,
        PauseQueue => queues::settings::pause,
        ResumeQueue => queues::settings::resume,
        PutConsumer => queues::consumer::put,
        DeleteConsumer => queues::consumer::delete,
        RotateSecret => queues::consumer::rotate_secret,
        ImportMessages => messages::import::import,
        SendMessages => messages::send::send,
        PutJob => messages::put::put,
        ReportFailure => history::report::report,
        ListNames => history::names::list,
        PullMessages => messages::pull::pull,
        SettleMessages => messages::settle::settle,
        ListMessages => messages::browse::list,
        ShowMessage => messages::browse::show,
        SearchMessages => history::search::search,
        ShowTimeline => history::timeline::show,
        ResendMessage => history::resend::resend,
        ResendMessages => history::resend::resend_batch,
        ResendMatches => failed_jobs::retry::resend_matches,
        CopyMessage => history::copy::copy,
        RetryFailedJobs => failed_jobs::retry::retry,
        DismissFailedJobs => failed_jobs::dismiss::dismiss,
        SupersedeFailedJob => failed_jobs::dismiss::supersede,
        ListFailureCauses => failed_jobs::causes::list,
        ListDeadLetters => messages::browse::dead_letters,
        ListCauses => messages::causes::list,
        SelectMessages => messages::selections::select,
        ActOnMessages => messages::bulk::act,
        ShowStats => stats::counters::stats,
        ShowHistory => stats::counters::series,
        ListKeys => stats::keys::list,
        ListInFlight => stats::in_flight::list,
        ListWorkers => stats::workers::list,
        ShowUsage => stats::usage::show,
        ShowCluster => stats::cluster::show,
        ListSchedules => schedules::read::list,
        CountSchedules => schedules::read::count,
        ShowSchedule => schedules::read::show,
        PutSchedule => schedules::change::put,
        DeleteSchedule => schedules::change::delete,
        PauseSchedule => schedules::change::pause,
        ResumeSchedule => schedules::change::resume,
        RunSchedule => schedules::change::run,
        ShowOutgoing => outgoing::show,
        PauseOutgoing => outgoing::pause,
        ResumeOutgoing => outgoing::resume,
        ListTokens => auth::tokens::list,
        CreateToken => auth::tokens::create,
        DeleteToken => auth::tokens::delete,
        Work => work_without_websocket,
    }
}

async fn work_without_websocket(_: &Context<'_>, _: Request<routes::Work>) -> Result<(), Problem> {
    Err(Problem::new(
        Code::Malformed,
        "this endpoint requires a WebSocket: connect to ws://…/v1/work",
    ))
}
