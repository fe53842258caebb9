//! Table layouts parsed from the schema files, independently of the code under test.

use std::collections::HashMap;
use std::path::Path;
use std::sync::LazyLock;

use super::walk::{Field, Kind, Rule, Table};

pub(crate) struct Schema {
    pub tables: Vec<Table>,
    /// Every root and its identifier.
    pub roots: Vec<(&'static str, [u8; 4])>,
}

pub(crate) static SCHEMA: LazyLock<Schema> = LazyLock::new(read);

/// The declarations that a field's type may name, each with its kind and body.
type Declared = HashMap<&'static str, (&'static str, &'static str)>;

fn read() -> Schema {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../wire/schema");
    let mut files: Vec<_> = std::fs::read_dir(folder)
        .unwrap()
        .map(|file| file.unwrap().path())
        .collect();
    files.sort();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "fbs"));
    let mut declared = Declared::new();
    let mut roots = Vec::new();
    for file in files {
        let text: &'static str = std::fs::read_to_string(file).unwrap().leak();
        for declaration in text.split("\n\n") {
            let code = declaration.lines().filter(|line| !line.starts_with("//"));
            let code: &'static str = code.collect::<Vec<_>>().join("\n").leak();
            let Some((head, body)) = code.split_once('{') else {
                continue;
            };
            let mut words = head.split_whitespace();
            if let (Some(kind), Some(name)) = (words.next(), words.next()) {
                declared.insert(name, (kind, body.rsplit_once('}').unwrap().0));
            }
        }
        if let Some((_, root)) = text.split_once("root_type ") {
            let identifier = root.split('"').nth(1).unwrap().as_bytes();
            roots.push((
                root.split(';').next().unwrap(),
                identifier.try_into().unwrap(),
            ));
        }
    }
    let tables = declared.iter().filter(|(_, (kind, _))| *kind == "table");
    let mut tables: Vec<Table> = tables
        .map(|(name, (_, body))| table(&declared, name, body))
        .collect();
    tables.sort_by_key(|table| table.name);
    Schema { tables, roots }
}

fn members(body: &'static str) -> impl Iterator<Item = &'static str> {
    body.split(',')
        .map(str::trim)
        .filter(|member| !member.is_empty())
}

fn table(declared: &Declared, name: &'static str, body: &'static str) -> Table {
    let mut slot = 4;
    let mut fields = Vec::new();
    for line in body.lines() {
        let Some((code, comment)) = line.split_once(';') else {
            continue;
        };
        let (name, kind) = code.split_once(':').unwrap();
        let words: Vec<&str> = kind.split_whitespace().collect();
        let kind = field_kind(declared, words[0]);
        let mut rules: Vec<Rule> = comment
            .split(['{', '}'])
            .skip(1)
            .step_by(2)
            .filter_map(|rule| parse_rule(rule, &kind))
            .collect();
        if words.contains(&"(required)") {
            rules.push(Rule::Present);
        }
        let next = slot + if matches!(kind, Kind::Union(_)) { 4 } else { 2 };
        fields.push(Field {
            name: name.trim(),
            slot,
            kind,
            rules,
        });
        slot = next;
    }
    Table { name, fields }
}

fn field_kind(declared: &Declared, name: &'static str) -> Kind {
    if let Some(entries) = name.strip_prefix('[') {
        let entries = entries.trim_end_matches(']');
        return if declared.contains_key(entries) {
            Kind::Tables(entries)
        } else {
            Kind::Scalars
        };
    }
    match (name, declared.get(name)) {
        (_, Some(("enum", body))) => Kind::Enum(u8::try_from(members(body).count()).unwrap()),
        (_, Some(("union", body))) => Kind::Union(members(body).collect()),
        (_, Some(("table", _))) => Kind::Table(name),
        ("bool" | "byte" | "ubyte", _) => Kind::Scalar(1),
        ("short" | "ushort", _) => Kind::Scalar(2),
        ("int" | "uint" | "float", _) => Kind::Scalar(4),
        ("long" | "ulong" | "double", _) => Kind::Scalar(8),
        _ => Kind::Leaf,
    }
}

fn parse_rule(rule: &str, kind: &Kind) -> Option<Rule> {
    Some(match rule {
        "present" => Rule::Present,
        "nonzero" => Rule::NonZero,
        "nonempty" => Rule::NonEmpty,
        "set" if matches!(kind, Kind::Scalars) => Rule::Ascending,
        // The order of tables is the server's own.
        "set" | "asc" => return None,
        _ if rule.starts_with("len=") => Rule::Length,
        _ => {
            let (low, high) = rule.split_once("..").unwrap();
            Rule::Within(low.parse().unwrap(), high.parse().unwrap())
        }
    })
}
