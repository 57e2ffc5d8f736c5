//! The properties that the Adf codec must have for any frame. The tests and the fuzz target share
//! them.

use trellis_wire::adf::{Encoding, RequestError, Success};

use super::adf_client::FrameFormat;

/// Decodes `frame` in both encodings. Asserts that a valid request round-trips, and that the test
/// client can parse every response.
pub(crate) fn check(frame: &[u8]) {
    for (encoding, format) in [
        (Encoding::Json, FrameFormat::Json),
        (Encoding::Binary, FrameFormat::Binary),
    ] {
        match encoding.decode_request(frame) {
            Ok(request) => {
                let success = Success::Pulled {
                    body: request.body.clone(),
                    duplications: 1,
                    message_id: 2,
                };
                let response = if request.action.is_push() {
                    encoding.encode_response(&request, &Ok(Success::Pushed(2)))
                } else {
                    encoding.encode_response(&request, &Err("no".to_owned()))
                };
                let reply = format.reply(&response.expect("no body")).expect("a reply");
                assert_eq!(
                    (&*reply.id, &*reply.queue),
                    (&*request.id, request.queue.as_str())
                );
                let reencoded =
                    format.request(&reply.action, &reply.id, &reply.queue, &request.body);
                assert_eq!(encoding.decode_request(&reencoded).as_ref(), Ok(&request));
                if format == FrameFormat::Binary {
                    assert_eq!(reencoded, frame, "a binary request has only one encoding");
                }
                // Any body that can be pushed in an encoding can also be pulled in it.
                let pull = trellis_wire::adf::Request {
                    action: trellis_wire::adf::Action::Pull,
                    ..request.clone()
                };
                let pulled = encoding
                    .encode_response(&pull, &Ok(success))
                    .expect("the body arrived in this encoding");
                let reply = format.reply(&pulled).expect("a reply");
                assert_eq!(reply.body.as_deref(), Some(&*request.body));
            }
            Err(RequestError::Invalid(response)) => {
                let reply = format.reply(&response).expect("a reply");
                assert_ne!(reply.result, "ok");
            }
            Err(RequestError::Unreadable(reason)) => assert!(!reason.is_empty()),
        }
    }
}
