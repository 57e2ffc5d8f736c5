//! Translates the parameters of a Query request into the JSON request of its action.
//!
//! A parameter's name is a path, such as
//! `SendMessageBatchRequestEntry.2.MessageAttribute.1.Value.DataType`. The paths are first merged
//! into a tree. Its names then tell which nodes are lists, maps and integers.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use trellis_api::{Problem, sqs::MESSAGE_BYTES_MAX};

use super::form::Parameters;
use crate::{
    action::Action,
    error::{Kind, Result, invalid, missing},
};

/// The size limit of all decoded values. It leaves room for binary attributes in base64, and bounds
/// the JSON request.
const VALUES_BYTES_MAX: usize = 2 * MESSAGE_BYTES_MAX as usize;
/// Twice as many as a full batch has. Each part of a name takes several hundred bytes in the tree.
const NESTED_NODES_MAX: usize = 4_000;
/// The parameters that do not belong to an action, other than those that start with `X-Amz-`.
const COMMON_PARAMETERS: [&str; 9] = [
    "Action",
    "AWSAccessKeyId",
    "Expires",
    "SecurityToken",
    "Signature",
    "SignatureMethod",
    "SignatureVersion",
    "Timestamp",
    "Version",
];

pub(crate) fn action(parameters: &Parameters) -> Result<Action> {
    let name = parameters.get("Action").ok_or_else(|| {
        Kind::MissingAction
            .error("the request has neither the parameter Action nor the header X-Amz-Target")
    })?;
    Action::parse(name).ok_or_else(|| {
        Kind::InvalidAction.error(format!(
            "{name:?} is neither an action of SQS nor GetCallerIdentity of STS"
        ))
    })
}

/// Builds the JSON request. Without the parameter `QueueUrl`, the URL's `path` names the queue.
pub(crate) fn to_json(action: Action, path: &str, mut parameters: Parameters) -> Result<Value> {
    if parameters.values().map(String::len).sum::<usize>() > VALUES_BYTES_MAX {
        return Err(Problem::request_exceeds(VALUES_BYTES_MAX).into());
    }
    parameters.retain(|name, _| {
        !COMMON_PARAMETERS.contains(&name.as_str()) && !name.starts_with("X-Amz-")
    });
    if action.has_queue_url() && path != "/" {
        parameters
            .entry("QueueUrl".to_owned())
            .or_insert_with(|| path.to_owned());
    }
    if parameters
        .keys()
        .map(|name| name.matches('.').count())
        .sum::<usize>()
        > NESTED_NODES_MAX
    {
        return Err(invalid("the names of the parameters have too many parts"));
    }
    let mut root = Node::default();
    for (name, value) in parameters {
        let node = name.split('.').fold(&mut root, |node, part| {
            node.children.entry(part.to_owned()).or_default()
        });
        node.value = value;
    }
    root.into_structure(action, "the request")
}

enum Shape {
    Text,
    Integer,
    TextList,
    StructureList,
    /// Holds the name of an entry's key.
    TextMap(&'static str),
    StructureMap,
}

/// Returns the JSON name and the shape of a parameter. SDKs use the singular for the items of a
/// collection, and some use the JSON name for an empty one.
fn member(action: Action, name: &str) -> (&str, Shape) {
    match name {
        "DelaySeconds"
        | "MaxNumberOfMessages"
        | "MaxNumberOfMessagesPerSecond"
        | "MaxResults"
        | "VisibilityTimeout"
        | "WaitTimeSeconds" => (name, Shape::Integer),
        "ActionName" | "Actions" => ("Actions", Shape::TextList),
        "AttributeName" | "AttributeNames" => ("AttributeNames", Shape::TextList),
        "AWSAccountId" | "AWSAccountIds" => ("AWSAccountIds", Shape::TextList),
        "BinaryListValue" | "BinaryListValues" => ("BinaryListValues", Shape::TextList),
        "MessageAttributeName" | "MessageAttributeNames" => {
            ("MessageAttributeNames", Shape::TextList)
        }
        "MessageSystemAttributeName" | "MessageSystemAttributeNames" => {
            ("MessageSystemAttributeNames", Shape::TextList)
        }
        "StringListValue" | "StringListValues" => ("StringListValues", Shape::TextList),
        "TagKey" | "TagKeys" => ("TagKeys", Shape::TextList),
        "Attribute" | "Attributes" => ("Attributes", Shape::TextMap("Name")),
        "Tag" | "Tags" | "tags" if action == Action::CreateQueue => ("tags", Shape::TextMap("Key")),
        "Tag" | "Tags" => ("Tags", Shape::TextMap("Key")),
        "MessageAttribute" | "MessageAttributes" => ("MessageAttributes", Shape::StructureMap),
        "MessageSystemAttribute" | "MessageSystemAttributes" => {
            ("MessageSystemAttributes", Shape::StructureMap)
        }
        _ if name == "Entries" || name.strip_suffix("RequestEntry") == Some(action.name()) => {
            ("Entries", Shape::StructureList)
        }
        _ => (name, Shape::Text),
    }
}

/// The parameters whose names start with one path. Each `name` argument below is that path's last
/// word, for errors.
#[derive(Default)]
struct Node {
    value: String,
    children: BTreeMap<String, Node>,
}

impl Node {
    fn into_text(self, name: &str) -> Result<String> {
        match self.children.keys().next() {
            Some(child) => Err(invalid(format!("unknown parameter {child:?} in {name}"))),
            None => Ok(self.value),
        }
    }

    fn into_structure(self, action: Action, name: &str) -> Result<Value> {
        if !self.value.is_empty() {
            return Err(invalid(format!(
                "{name} must have members instead of a value"
            )));
        }
        let mut members = Map::new();
        for (name, node) in self.children {
            let (json_name, shape) = member(action, &name);
            let value = node.into_value(action, &name, &shape)?;
            if !value.is_null() && members.insert(json_name.to_owned(), value).is_some() {
                return Err(invalid(format!(
                    "the request has {json_name} under two names"
                )));
            }
        }
        Ok(members.into())
    }

    fn into_value(self, action: Action, name: &str, shape: &Shape) -> Result<Value> {
        let text = |node: Self| node.into_text(name).map(Value::from);
        let structure = |node: Self| node.into_structure(action, name);
        match shape {
            Shape::Text => text(self),
            Shape::Integer => match self.into_text(name)?.as_str() {
                "" => Ok(Value::Null),
                digits => (digits.parse::<i64>().map(Value::from))
                    .map_err(|_| invalid(format!("{name} is {digits:?}; expected an integer"))),
            },
            Shape::TextList => self.into_items(name)?.into_iter().map(text).collect(),
            Shape::StructureList => self.into_items(name)?.into_iter().map(structure).collect(),
            Shape::TextMap(key_name) => self.into_map(name, key_name, text),
            Shape::StructureMap => self.into_map(name, "Name", structure),
        }
    }

    /// Returns the items of a collection in the order of their numbers. A single item needs no
    /// number.
    fn into_items(self, name: &str) -> Result<Vec<Self>> {
        if !self
            .children
            .keys()
            .any(|child| child.parse::<u32>().is_ok())
        {
            let is_empty = self.value.is_empty() && self.children.is_empty();
            return Ok(if is_empty { Vec::new() } else { vec![self] });
        }
        let mixed = || invalid(format!("{name} has items both with and without a number"));
        if !self.value.is_empty() {
            return Err(mixed());
        }
        let number = |(number, item): (String, Self)| {
            Ok((number.parse::<u32>().map_err(|_| mixed())?, item))
        };
        let mut items = self
            .children
            .into_iter()
            .map(number)
            .collect::<Result<Vec<_>>>()?;
        items.sort_by_key(|(number, _)| *number);
        Ok(items.into_iter().map(|(_, item)| item).collect())
    }

    fn into_map(
        self,
        name: &str,
        key_name: &str,
        convert: impl Fn(Self) -> Result<Value>,
    ) -> Result<Value> {
        let mut map = Map::new();
        for mut entry in self.into_items(name)? {
            let key = entry
                .children
                .remove(key_name)
                .ok_or_else(|| missing(&format!("{name}.N.{key_name}")))?;
            let key = key.into_text(name)?;
            let value = convert(entry.children.remove("Value").unwrap_or_default())?;
            // Refuses any other member of the entry.
            entry.into_text(name)?;
            if map.contains_key(&key) {
                return Err(invalid(format!("{name} has two entries for {key:?}")));
            }
            map.insert(key, value);
        }
        Ok(map.into())
    }
}
