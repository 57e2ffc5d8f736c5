//! Fuzzes the search for JSON Pointers in a body. It must not panic, and must agree with a full
//! parser.

#![no_main]

use libfuzzer_sys::fuzz_target;
use serde::de::IgnoredAny;
use serde_json::Value;
use trellis_queue::managed::{
    BodyRule,
    JsonDialect::{Common, Strict},
    Pointer, find_values,
};

fuzz_target!(|body: &[u8]| {
    let pointers =
        ["/a", "/0", "/a/b", "/1/a", "/a/0", "/"].map(|text| Pointer::parse(text).unwrap());
    let document = serde_json::from_slice::<Value>(body).ok();
    for (pointer, found) in pointers
        .iter()
        .zip(find_values(body, &pointers.each_ref(), Strict))
    {
        if let Some(text) = found {
            let end = text.as_ptr().addr() - body.as_ptr().addr() + text.len();
            let error = serde_json::from_slice::<IgnoredAny>(&body[..end]).unwrap_err();
            assert!(error.is_eof(), "{error}");
            assert_eq!(find_values(body, &[pointer], Common), [found]);
        }
        // Of duplicate names, the parser keeps the last. Its output has none.
        if let Some(document) = &document {
            let text = document.to_string();
            let expected = document.pointer(pointer.as_str()).map(Value::to_string);
            let depth_max = trellis_types::limits::POINTER_DEPTH_MAX;
            let may_be_too_deep = text.matches(['[', '{']).count() > depth_max;
            for dialect in [Strict, Common] {
                let found = find_values(text.as_bytes(), &[pointer], dialect)[0];
                assert!(found == expected.as_deref() || may_be_too_deep);
            }
        }
    }
    let rule = BodyRule {
        key: pointers[..2].to_vec(),
        ..BodyRule::default()
    };
    rule.read(body, Strict);
    rule.read(body, Common);
});
