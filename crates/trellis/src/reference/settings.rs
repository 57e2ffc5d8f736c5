//! The settings reference, from the doc comments and defaults of [`Config`].

use syn::{Attribute, Expr, ExprLit, Item, Lit};

use super::table;
use crate::config::Config;

const INTRODUCTION: &str = "# Settings reference

Flags (`--set KEY=VALUE`) override environment variables (`TRELLIS_<KEY>`), which override the TOML file (`--config FILE`). Outside
the file, lists are comma-separated. Unknown keys are rejected. `trellis config show` prints the effective values.

Common settings also have their own flags, including those of beanstalkd; see [`trellis serve`](cli.md#trellis-serve). Queue settings
are described under [`trellis queues set`](cli.md#trellis-queues-set).

";

pub(super) fn page() -> String {
    let source = syn::parse_file(include_str!("../config.rs")).expect("valid Rust");
    let fields = source.items.iter().find_map(|item| match item {
        Item::Struct(item) if item.ident == "Config" => Some(&item.fields),
        _ => None,
    });
    let defaults = toml::Table::try_from(Config::default()).expect("a table");
    let rows: Vec<_> = fields
        .expect("config.rs defines Config")
        .iter()
        .map(|field| {
            let key = field.ident.as_ref().expect("a named field").to_string();
            let description: String = field.attrs.iter().filter_map(doc_line).collect();
            assert!(!description.is_empty(), "{key} needs a doc comment");
            [
                format!("`{key}`"),
                format!("`{}`", defaults[&key]),
                description,
            ]
        })
        .collect();
    INTRODUCTION.to_owned() + &table(["Key", "Default", "Description"], &rows)
}

fn doc_line(attribute: &Attribute) -> Option<String> {
    let pair = attribute.meta.require_name_value().ok()?;
    match &pair.value {
        Expr::Lit(ExprLit {
            lit: Lit::Str(line),
            ..
        }) if pair.path.is_ident("doc") => Some(line.value()),
        _ => None,
    }
}
