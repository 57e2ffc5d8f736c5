//! Tests of the link format.

use trellis_wire::beanstalk::Request;

use super::*;

#[test]
fn session_requests_round_trip() {
    let put = Request::Put {
        priority: Priority(u32::MAX),
        delay: Seconds(1),
        ttr: Seconds(0),
        body: Bytes::from_static(b"a\r\nquit\r\n\0"),
    };
    let name = |text: &str| TubeName::parse(text.as_bytes()).expect("a name");
    for request in [
        put,
        Request::Reserve,
        Request::ReserveWithTimeout(Seconds(7)),
        Request::Kick { bound: 9 },
        Request::StatsTube(name("x")),
        Request::Quit,
    ] {
        let requests = vec![
            SessionRequest::Routed(Box::new(RoutedRequest {
                request: request.clone(),
                used: name("a"),
                watched: vec![name("b"), name("c")],
            })),
            SessionRequest::TubeRef(Box::new(TubeRefChange {
                tube: name("d"),
                is_watch: true,
                is_add: true,
            })),
            SessionRequest::Beanstalk(request),
        ];
        match decode_group_request(encode_group_request(GroupRequest::Requests(
            requests.clone(),
        ))) {
            Some(GroupRequest::Requests(decoded)) => assert_eq!(decoded, requests),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn replies_round_trip() {
    let view = JobView {
        id: JobId(1),
        tube: TubeName::default_tube(),
        state: "buried",
        holder: None,
        priority: Priority(2),
        age_seconds: 3,
        delay: Seconds(4),
        ttr: Seconds(5),
        time_left_seconds: 6,
        reserves: 7,
        timeouts: 8,
        releases: 9,
        buries: 10,
        kicks: 11,
        body_bytes: 12,
        body_crc: 13,
    };
    let stats = || SessionReply::JobStats(Box::new(view.clone()));
    let others: [fn() -> SessionReply; 3] = [
        || SessionReply::Inserted(JobId(1 << 52)),
        || SessionReply::Kicked(3),
        || SessionReply::Tubes(vec![TubeName::default_tube()]),
    ];
    let replies = PLAIN_REPLIES.into_iter().chain(others).map(|reply| reply());
    let replies: Vec<SessionReply> = replies.chain([stats()]).collect();
    let expected: Vec<String> = replies.iter().map(|reply| format!("{reply:?}")).collect();
    match decode_group_event(encode_group_event(GroupEvent::Replies(replies, 5))) {
        Some(GroupEvent::Replies(decoded, 5)) => {
            let decoded: Vec<String> = decoded.iter().map(|reply| format!("{reply:?}")).collect();
            assert_eq!(decoded, expected);
        }
        other => panic!("{other:?}"),
    }
}

/// Released versions reject a `numbers` array of any other length, so a new statistic must get its
/// own protobuf field.
#[test]
fn the_arrays_of_statistics_keep_their_released_lengths() {
    let name = encode_tube(&TubeName::default_tube());
    let job = wire::JobStats {
        id: 1,
        tube: name.clone(),
        state: 0,
        numbers: (1..=12).collect(),
    };
    let Some(SessionReply::JobStats(decoded)) = decode_job_stats(job.clone()) else {
        panic!("the released format of `stats-job` is refused");
    };
    assert_eq!(encode_job_stats(&decoded), job);

    let tube = wire::TubeStats {
        name,
        numbers: (1..=13).collect(),
    };
    let Some(SessionReply::TubeStats(decoded)) = decode_tube_stats(tube.clone()) else {
        panic!("the released format of `stats-tube` is refused");
    };
    assert_eq!(encode_tube_stats(&decoded), tube);
}

/// No budget counts these bytes, and thousands of clients can each have a batch of replies waiting.
#[test]
fn replies_without_bodies_take_little_memory() {
    assert!(size_of::<pb::SessionReply>() <= 128);
    let replies = (0..9).map(|_| SessionReply::Deleted).collect();
    let encoded = encode_group_event(GroupEvent::Replies(replies, 1));
    let Some(GroupEvent::Replies(decoded, _)) = decode_group_event(encoded) else {
        panic!("the event keeps its kind");
    };
    assert_eq!(decoded.capacity(), 9);
}

#[tokio::test(start_paused = true)]
async fn a_reserved_job_keeps_its_time_left() {
    let minute = Duration::from_secs(60);
    let ended = Reservation::default();
    ended.end();
    for (reservation, expected) in [
        (Reservation::until(time::now() + minute), Some(minute)),
        (ended, Some(Duration::ZERO)),
        (Reservation::default(), None),
    ] {
        let encoded = encode_reply(SessionReply::Reserved {
            job: JobId(1),
            body: PinnedBody::from_bytes(Bytes::new()),
            reservation,
        });
        let SessionReply::Reserved { reservation, .. } = decode_reply(encoded) else {
            panic!("the reply keeps its kind");
        };
        assert_eq!(reservation.time_left(time::now()), expected);
    }
}
