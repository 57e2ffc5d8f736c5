//! Big-endian: a byte for the action, two for each length.

use bytes::Bytes;

use super::{Action, Done, Head, Parts, Unsayable, Word};

const CUT: &str = "the frame is truncated";

/// Takes a part with its length off the front.
fn part<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, behind) = rest.split_first_chunk()?;
    let (part, behind) = behind.split_at_checked(u16::from_be_bytes(*length).into())?;
    *rest = behind;
    Some(part)
}

pub(super) fn read(frame: &[u8]) -> Result<Parts, &'static str> {
    let Some((code, mut rest)) = frame.split_first() else {
        return Err(CUT);
    };
    let action = Action::of_code(*code);
    let id = part(&mut rest).ok_or(CUT)?;
    let id = std::str::from_utf8(id).map_err(|_| "the requestid is not valid UTF-8")?;
    let mut parts = Parts {
        action: action.map_or(Word::Code(*code), Word::Known),
        id: id.to_owned(),
        queue: String::new(),
        body: Bytes::new(),
        wrong: None,
    };
    parts.wrong = read_on(&mut parts, action, rest).err().map(str::to_owned);
    Ok(parts)
}

fn read_on(parts: &mut Parts, action: Option<Action>, mut rest: &[u8]) -> Result<(), &'static str> {
    let queue = part(&mut rest).ok_or(CUT)?;
    let queue = std::str::from_utf8(queue).map_err(|_| "the queue name is not valid UTF-8")?;
    queue.clone_into(&mut parts.queue);
    if action.is_some_and(Action::pushes) {
        parts.body = Bytes::copy_from_slice(part(&mut rest).ok_or(CUT)?);
    }
    match rest {
        [] => Ok(()),
        _ => Err("unexpected bytes after the end of the request"),
    }
}

pub(super) fn write(head: &Head<'_>, said: Result<&Done, &String>) -> Result<Vec<u8>, Unsayable> {
    let code = match head.action {
        Word::Known(action) => action.code(),
        Word::Code(code) => *code,
        Word::Text(_) => 0,
    };
    let mut frame = vec![code];
    put(&mut frame, head.id.as_bytes());
    put(&mut frame, head.queue.as_bytes());
    put(
        &mut frame,
        said.map_or_else(|why| why.as_bytes(), |_| b"ok"),
    );
    match said {
        Err(_) | Ok(Done::Plainly) => {}
        Ok(Done::Pushed(message)) => frame.extend(message.to_be_bytes()),
        Ok(Done::Counted(count)) => {
            let count = i32::try_from(*count).unwrap_or(i32::MAX);
            frame.extend(count.to_be_bytes());
        }
        Ok(Done::Pulled {
            body,
            duplications,
            message,
        }) => {
            if body.len() > u16::MAX.into() {
                return Err(Unsayable::TooLong(body.len()));
            }
            put(&mut frame, body);
            let duplications = u16::try_from(*duplications).unwrap_or(u16::MAX);
            frame.extend(duplications.to_be_bytes());
            frame.extend(message.to_be_bytes());
        }
    }
    Ok(frame)
}

/// A part with its length. Only words of ours could be too long, and they are cut.
fn put(frame: &mut Vec<u8>, part: &[u8]) {
    let length = u16::try_from(part.len()).unwrap_or(u16::MAX);
    frame.extend(length.to_be_bytes());
    frame.extend(part.iter().take(length.into()));
}
