//! Adf's binary encoding. A frame starts with a one-byte action code. Strings and bodies have a
//! two-byte length prefix, and all integers are big-endian.

use bytes::Bytes;

use super::message::{
    Action, BodyEncodingError, RawAction, RequestFields, ResponseHeader, Success,
};

const TRUNCATED: &str = "the frame is truncated";

/// Removes a length-prefixed field from the front of `rest`. Returns `None` if it is truncated.
fn take_field<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, tail) = rest.split_first_chunk()?;
    let (field, tail) = tail.split_at_checked(u16::from_be_bytes(*length).into())?;
    *rest = tail;
    Some(field)
}

pub(super) fn decode(frame: &[u8]) -> Result<RequestFields, &'static str> {
    let Some((code, mut rest)) = frame.split_first() else {
        return Err(TRUNCATED);
    };
    let action = Action::from_code(*code);
    let id = take_field(&mut rest).ok_or(TRUNCATED)?;
    let id = std::str::from_utf8(id).map_err(|_| "the requestid is not valid UTF-8")?;
    let mut fields = RequestFields {
        action: action.map_or(RawAction::UnknownCode(*code), RawAction::Known),
        id: id.to_owned(),
        queue: String::new(),
        body: Bytes::new(),
        error: None,
    };
    fields.error = decode_rest(&mut fields, action, rest)
        .err()
        .map(str::to_owned);
    Ok(fields)
}

/// Decodes the fields after the request ID into `fields`.
fn decode_rest(
    fields: &mut RequestFields,
    action: Option<Action>,
    mut rest: &[u8],
) -> Result<(), &'static str> {
    let queue = take_field(&mut rest).ok_or(TRUNCATED)?;
    let queue = std::str::from_utf8(queue).map_err(|_| "the queue name is not valid UTF-8")?;
    queue.clone_into(&mut fields.queue);
    if action.is_some_and(Action::is_push) {
        fields.body = Bytes::copy_from_slice(take_field(&mut rest).ok_or(TRUNCATED)?);
    }
    match rest {
        [] => Ok(()),
        _ => Err("unexpected bytes after the end of the request"),
    }
}

pub(super) fn encode(
    header: &ResponseHeader<'_>,
    result: Result<&Success, &String>,
) -> Result<Vec<u8>, BodyEncodingError> {
    let code = match header.action {
        RawAction::Known(action) => action.code(),
        RawAction::UnknownCode(code) => *code,
        RawAction::UnknownName(_) => 0,
    };
    let mut frame = vec![code];
    put_field(&mut frame, header.id.as_bytes());
    put_field(&mut frame, header.queue.as_bytes());
    put_field(
        &mut frame,
        result.map_or_else(|reason| reason.as_bytes(), |_| b"ok"),
    );
    match result {
        Err(_) | Ok(Success::Empty) => {}
        Ok(Success::Pushed(message_id)) => frame.extend(message_id.to_be_bytes()),
        Ok(Success::Count(count)) => {
            let count = i32::try_from(*count).unwrap_or(i32::MAX);
            frame.extend(count.to_be_bytes());
        }
        Ok(Success::Pulled {
            body,
            duplications,
            message_id,
        }) => {
            if body.len() > u16::MAX.into() {
                return Err(BodyEncodingError::TooLong(body.len()));
            }
            put_field(&mut frame, body);
            let duplications = u16::try_from(*duplications).unwrap_or(u16::MAX);
            frame.extend(duplications.to_be_bytes());
            frame.extend(message_id.to_be_bytes());
        }
    }
    Ok(frame)
}

/// Appends a length-prefixed field, truncated to 65,535 bytes. A message body is never truncated,
/// because [`encode`] rejects one that is too long.
fn put_field(frame: &mut Vec<u8>, field: &[u8]) {
    let length = u16::try_from(field.len()).unwrap_or(u16::MAX);
    frame.extend(length.to_be_bytes());
    frame.extend(field.iter().take(length.into()));
}
