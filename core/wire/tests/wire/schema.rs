//! Compares the schema with the recorded protocol facts.

use std::collections::BTreeSet;

use super::layout::SCHEMA;
use super::walk::{Kind, Rule};

/// The rules of every table's fields, as the layout has them, in words.
fn rules_of_layout() -> BTreeSet<String> {
    let mut rules = BTreeSet::new();
    for table in &SCHEMA.tables {
        for field in &table.fields {
            for rule in &field.rules {
                let rule = match rule {
                    Rule::Present => "present".to_owned(),
                    Rule::NonZero => "nonzero".to_owned(),
                    Rule::NonEmpty => "nonempty".to_owned(),
                    Rule::Length => "len".to_owned(),
                    Rule::Within(low, high) => format!("{low}..{high}"),
                    Rule::Ascending => "set".to_owned(),
                };
                rules.insert(format!("{}.{} {rule}", table.name, field.name));
            }
            if matches!(field.kind, Kind::Union(_)) {
                rules.insert(format!("{}.{} present", table.name, field.name));
            }
        }
    }
    rules
}

/// The same, as the facts have them.
fn rules_of_facts(facts: &str) -> BTreeSet<String> {
    let mut rules = BTreeSet::new();
    for line in facts.lines() {
        let Some((name, fields)) = line.strip_prefix("table ").and_then(|l| l.split_once(" ="))
        else {
            continue;
        };
        for field in fields.split_whitespace() {
            let (field_name, rest) = field.split_once(':').unwrap();
            let mut add = |rule: &str| rules.insert(format!("{name}.{field_name} {rule}"));
            let (kind, braces) = rest.split_once('{').unwrap_or((rest, ""));
            if kind.ends_with('!') {
                add("present");
            }
            for rule in braces.split(['{', '}']).filter(|rule| !rule.is_empty()) {
                match rule.split_once('=') {
                    Some((rule, _)) => add(rule),
                    // Ordering is checked only for numbers; other orders are server-defined.
                    None if rule == "set" && !rest.starts_with("[ulong]") => continue,
                    // Names of domains: see the test of archives.
                    None if rule == "asc" => continue,
                    None => add(rule),
                };
            }
        }
    }
    rules
}

// rule: F-4
#[test]
fn value_constraints_match_facts() {
    let facts = include_str!("../../../../tests/conformance/spec/wire-nxsm.txt");
    assert_eq!(rules_of_layout(), rules_of_facts(facts));
}
