//! Tests of the translation between the protocols. `tests/sqs` tests it with real clients.
//!
//! A failed property prints its seed. `PROPTEST_RNG_SEED` selects the seed of a whole run.

use std::collections::BTreeMap;

use proptest::{
    collection::{btree_map, vec},
    prelude::*,
    sample::select,
};
use serde_json::{Value, json};

use super::{form, request, xml};
use crate::{action::Action, error::Result, json::VALUES_MAX, response};

fn translate(path: &str, body: &[u8]) -> Result<Value> {
    let parameters = form::parse(&[body])?;
    request::to_json(request::action(&parameters)?, path, parameters)
}

fn error_code(body: &str) -> &'static str {
    translate("/", body.as_bytes()).expect_err(body).code()
}

/// Words from which parameter names are built, so that random names often have a meaning.
const WORDS: [&str; 16] = [
    "",
    "1",
    "2",
    "01",
    "Name",
    "Key",
    "Value",
    "Id",
    "Tag",
    "Attribute",
    "AttributeName",
    "MessageAttribute",
    "DelaySeconds",
    "MessageBody",
    "Entries",
    "SendMessageBatchRequestEntry",
];

proptest! {
    #[test]
    fn an_encoded_form_is_decoded(parameters in btree_map("(?s).{1,12}", "(?s)[ +%&=]{0,3}.{0,20}", 0..8)) {
        let encoded = serde_urlencoded::to_string(&parameters).unwrap();
        prop_assert_eq!(form::parse(&[encoded.as_bytes()]).unwrap(), parameters);
    }

    #[test]
    fn an_accepted_form_means_the_same_to_a_form_library(text in "([ab=&+%]|%[2-4CE][0-3AB]|%C3%A9){0,24}") {
        if let Ok(parameters) = form::parse(&[text.as_bytes()]) {
            prop_assert_eq!(parameters, serde_urlencoded::from_str::<BTreeMap<String, String>>(&text).unwrap());
        }
    }

    #[test]
    fn any_parameters_give_a_request_or_a_client_error(
        parameters in vec((vec(select(&WORDS[..]), 1..6), "[0-9a%]{0,3}"), 0..8),
        noise in vec(any::<u8>(), 0..4),
    ) {
        let pairs = parameters.iter().map(|(name, value)| format!("&{}={value}", name.join(".")));
        let form = format!("Action=SendMessageBatch{}", pairs.collect::<String>());
        match translate("/", &[form.as_bytes(), &noise].concat()) {
            Ok(request) => prop_assert!(request.is_object()),
            Err(error) => prop_assert!(error.into_parts().0.is_sender_fault()),
        }
    }

    #[test]
    fn a_batch_keeps_its_order_and_attributes(entries in vec(("(?s).{0,9}", btree_map("(?s).{0,9}", "(?s).{0,9}", 1..12)), 1..12)) {
        let mut pairs = vec![("Action".to_owned(), "SendMessageBatch")];
        let mut expected = Vec::new();
        for (number, (body, attributes)) in (1..).zip(&entries) {
            let entry = format!("SendMessageBatchRequestEntry.{number}");
            pairs.push((format!("{entry}.MessageBody"), body));
            let mut json = json!({"MessageBody": body});
            for (number, (name, value)) in (1..).zip(attributes) {
                pairs.push((format!("{entry}.MessageAttribute.{number}.Name"), name));
                pairs.push((format!("{entry}.MessageAttribute.{number}.Value.StringValue"), value));
                json["MessageAttributes"][name] = json!({"StringValue": value});
            }
            expected.push(json);
        }
        let form = serde_urlencoded::to_string(pairs).unwrap();
        prop_assert_eq!(translate("/1/q", form.as_bytes()).unwrap(), json!({"QueueUrl": "/1/q", "Entries": expected}));
    }
}

#[test]
fn collections_may_be_empty_or_have_one_item_without_a_number() {
    let form = b"Action=ReceiveMessage&AttributeName=All&MessageAttributeNames=&Attribute.Name=Policy&WaitTimeSeconds=&Version=1";
    let expected = json!({"AttributeNames": ["All"], "MessageAttributeNames": [], "Attributes": {"Policy": ""}});
    assert_eq!(translate("/", form).unwrap(), expected);
}

#[test]
fn ambiguous_or_malformed_forms_are_refused() {
    assert_eq!(error_code("Version=1"), "MissingAction");
    assert_eq!(error_code("Action=Publish"), "InvalidAction");
    assert_eq!(
        error_code("Action=SendMessage&MessageBody=%FF"),
        "MalformedQueryString"
    );
    assert_eq!(
        error_code("Action=TagQueue&Tag.1.Value=a"),
        "MissingParameter"
    );
    for parameters in [
        "MessageBody=a&MessageBody=b",
        "MessageBody.1=a",
        "DelaySeconds=soon",
        "AttributeName=a&AttributeName.1=b",
        "AttributeName.1=a&AttributeNames.1=b",
        "Tag.1.Key=a&Tag.2.Key=a",
        "Tag.1.Key=a&Tag.1.Color=b",
    ] {
        assert_eq!(
            error_code(&format!("Action=SendMessage&{parameters}")),
            "InvalidParameterValue"
        );
    }
}

#[test]
fn oversized_forms_are_refused() {
    // The first parameter is malformed, so this error shows that none was decoded.
    assert_eq!(
        error_code(&format!("a=%FF{}", "&a".repeat(VALUES_MAX))),
        "InvalidParameterValue"
    );
    assert_eq!(error_code(&"a.".repeat(1_000_000)), "MalformedQueryString");
    let nested = (0..20).map(|number| format!("&Tag.{number}{}", ".".repeat(240)));
    let nested = translate(
        "/",
        format!("Action=TagQueue{}", nested.collect::<String>()).as_bytes(),
    );
    assert!(nested.is_err_and(|error| error.into_parts().1.contains("too many parts")));
    let large = translate(
        "/",
        format!("Action=SendMessage&MessageBody={}", "a".repeat(3 << 20)).as_bytes(),
    );
    assert!(large.is_err_and(|error| error.into_parts().1.contains("exceeds the limit")));
}

#[test]
fn the_text_of_users_stays_text() {
    let tags = response::encode(&json!({"Tags": {"<a>": "]]>&\r\u{1}", "b": " "}}));
    let response = xml::from_json(Some(Action::ListQueueTags), "id", tags);
    let expected = "<ListQueueTagsResult><Tag><Key>&lt;a&gt;</Key><Value>]]&gt;&amp;&#13;\u{FFFD}</Value></Tag>\
        <Tag><Key>b</Key><Value><![CDATA[ ]]></Value></Tag></ListQueueTagsResult>";
    let xml = String::from_utf8_lossy(response.body());
    assert!(xml.contains(expected), "{xml}");
}
