//! The rules for bodies and message attributes, and their checksums.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use md5::{Digest as _, Md5};
use serde::{Deserialize, Serialize, de::IgnoredAny};
use trellis_api::attributes::MessageAttribute;

use crate::error::{Kind, Result, invalid};

const ATTRIBUTES_MAX: usize = 10;
const NAME_BYTES_MAX: usize = 256;
const NUMBER_DIGITS_MAX: usize = 38;
pub(super) const TRACE_HEADER: &str = "AWSTraceHeader";

pub(super) type Attributes = BTreeMap<String, MessageAttribute>;

/// A message attribute in requests and responses.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct AttributeValue {
    #[serde(default)]
    data_type: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    string_value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    binary_value: Option<String>,
    #[serde(default, skip_serializing)]
    string_list_values: Vec<IgnoredAny>,
    #[serde(default, skip_serializing)]
    binary_list_values: Vec<IgnoredAny>,
}

impl From<MessageAttribute> for AttributeValue {
    fn from(attribute: MessageAttribute) -> Self {
        let (string_value, binary_value) = if is_binary(&attribute) {
            (None, Some(attribute.value))
        } else {
            (Some(attribute.value), None)
        };
        Self {
            data_type: attribute.data_type,
            string_value,
            binary_value,
            string_list_values: Vec::new(),
            binary_list_values: Vec::new(),
        }
    }
}

impl AttributeValue {
    /// The size that the attribute's type and value add to its message. A binary value counts with
    /// its decoded size.
    pub(super) fn bytes(&self) -> usize {
        let binary = self
            .binary_value
            .as_ref()
            .map_or(0, |text| text.trim_end_matches('=').len() * 3 / 4);
        self.data_type.len() + self.string_value.as_ref().map_or(0, String::len) + binary
    }

    fn check(self, name: &str) -> Result<MessageAttribute> {
        let refuse =
            |reason: &str| Err(invalid(format!("the message attribute {name:?} {reason}")));
        if !self.string_list_values.is_empty() || !self.binary_list_values.is_empty() {
            return Err(
                Kind::UnsupportedOperation.error("message attributes cannot have list values")
            );
        }
        if self.data_type.len() > NAME_BYTES_MAX || !is_text(&self.data_type) {
            return refuse("has a DataType that is too long or contains invalid characters");
        }
        let base_type = self.data_type.split('.').next().unwrap_or_default();
        let value = match (base_type, self.string_value, self.binary_value) {
            ("String" | "Number", Some(text), None) if !text.is_empty() => match base_type {
                "Number" if !is_number(&text) => {
                    return refuse("is not a number of at most 38 digits");
                }
                _ if !is_text(&text) => {
                    return refuse("contains characters that SQS does not allow");
                }
                _ => text,
            },
            ("String" | "Number", ..) => {
                return refuse("must have a nonempty StringValue, and no other value");
            }
            ("Binary", None, Some(text))
                if STANDARD.decode(&text).is_ok_and(|bytes| !bytes.is_empty()) =>
            {
                text
            }
            ("Binary", ..) => {
                return refuse("must have a nonempty BinaryValue in base64, and no other value");
            }
            _ => {
                return refuse(
                    "must have the DataType String, Number or Binary, with an optional suffix",
                );
            }
        };
        Ok(MessageAttribute {
            data_type: self.data_type,
            value,
        })
    }
}

/// Whether a text has only the characters that XML 1.0 allows, as SQS requires.
pub(crate) fn is_text(text: &str) -> bool {
    // The fast path avoids decoding most bodies. In UTF-8, the only excluded characters outside of
    // ASCII (U+FFFE and U+FFFF) start with 0xEF.
    text.bytes().fold(true, |is_plain, byte| {
        is_plain & (byte >= b' ') & (byte != 0xEF)
    }) || text.chars().all(is_xml_character)
}

pub(crate) fn is_xml_character(character: char) -> bool {
    matches!(character, '\t' | '\n' | '\r' | ' '..='\u{FFFD}' | '\u{10000}'..)
}

fn is_number(text: &str) -> bool {
    let mantissa = text.split(['e', 'E']).next().unwrap_or_default();
    let digits: String = mantissa.chars().filter(char::is_ascii_digit).collect();
    let is_in_range = |number: f64| number == 0.0 || (1e-128..=1e126).contains(&number.abs());
    digits.trim_matches('0').len() <= NUMBER_DIGITS_MAX && text.parse().is_ok_and(is_in_range)
}

fn is_binary(attribute: &MessageAttribute) -> bool {
    attribute.data_type.starts_with("Binary")
}

pub(crate) fn is_trace_header(text: &str) -> bool {
    (1..=1_024).contains(&text.len()) && is_text(text)
}

pub(super) fn check_attributes(values: BTreeMap<String, AttributeValue>) -> Result<Attributes> {
    if values.len() > ATTRIBUTES_MAX {
        return Err(invalid(format!(
            "the message has {} attributes; the limit is {ATTRIBUTES_MAX}",
            values.len()
        )));
    }
    let check = |(name, value): (String, AttributeValue)| {
        let is_allowed =
            |character: char| character.is_alphanumeric() || matches!(character, '-' | '_');
        let is_reserved = |(prefix, _): (&str, &str)| {
            ["aws", "amazon"]
                .iter()
                .any(|reserved| reserved.eq_ignore_ascii_case(prefix))
        };
        let is_valid = name.len() <= NAME_BYTES_MAX
            && name
                .split('.')
                .all(|part| !part.is_empty() && part.chars().all(is_allowed))
            && !name.split_once('.').is_some_and(is_reserved);
        if !is_valid {
            return Err(invalid(format!(
                "a message attribute's name has up to {NAME_BYTES_MAX} bytes of letters, digits, hyphens, underscores and single inner \
                 periods, and does not start with \"AWS.\" or \"Amazon.\"; found {name:?}"
            )));
        }
        let attribute = value.check(&name)?;
        Ok((name, attribute))
    };
    values.into_iter().map(check).collect()
}

pub(super) fn check_system_attributes(
    values: BTreeMap<String, AttributeValue>,
) -> Result<Attributes> {
    let check = |(name, value): (String, AttributeValue)| match value.check(&name)? {
        attribute
            if name == TRACE_HEADER
                && attribute.data_type == "String"
                && is_trace_header(&attribute.value) =>
        {
            Ok((name, attribute))
        }
        _ => Err(invalid(format!(
            "the only message system attribute is {TRACE_HEADER}, a String of up to 1,024 bytes"
        ))),
    };
    values.into_iter().map(check).collect()
}

pub(super) fn md5_of_body(body: &str) -> String {
    hex::encode(Md5::digest(body))
}

/// Computes the MD5 sum of the attributes, or returns `None` if there are none. SDKs compute the
/// same sum, and reject a response that differs.
pub(super) fn md5_of_attributes(attributes: &Attributes) -> Option<String> {
    let mut md5 = (!attributes.is_empty()).then(Md5::new)?;
    let add = |md5: &mut Md5, bytes: &[u8]| {
        md5.update(u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes());
        md5.update(bytes);
    };
    for (name, attribute) in attributes {
        add(&mut md5, name.as_bytes());
        add(&mut md5, attribute.data_type.as_bytes());
        if is_binary(attribute) {
            md5.update([2]);
            add(
                &mut md5,
                &STANDARD.decode(&attribute.value).unwrap_or_default(),
            );
        } else {
            md5.update([1]);
            add(&mut md5, attribute.value.as_bytes());
        }
    }
    Some(hex::encode(md5.finalize()))
}
