//! An independent, layout-driven frame walker that lists the mutations that violate a rule.

use std::collections::{HashMap, HashSet};

use super::layout::SCHEMA;

pub(crate) struct Table {
    pub name: &'static str,
    pub fields: Vec<Field>,
}

pub(crate) struct Field {
    pub name: &'static str,
    pub slot: u16,
    pub kind: Kind,
    pub rules: Vec<Rule>,
}

pub(crate) enum Kind {
    /// A scalar of this size in bytes.
    Scalar(usize),
    /// An enum with this many values.
    Enum(u8),
    Scalars,
    Tables(&'static str),
    Table(&'static str),
    /// The members; the tag is in the field's slot, the value in the next.
    Union(Vec<&'static str>),
    /// A string or struct.
    Leaf,
}

pub(crate) enum Rule {
    Present,
    NonZero,
    NonEmpty,
    Length,
    Within(u64, u64),
    Ascending,
}

/// A change that the decoder must reject.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Defect {
    pub table: &'static str,
    pub field: &'static str,
    pub label: &'static str,
}

/// A defect and how to cause it.
pub(crate) struct Mutation {
    pub defect: Defect,
    change: Change,
}

enum Change {
    /// Overwrite the bytes at an offset.
    Put(usize, Vec<u8>),
    /// Remove a slot from a table.
    Remove(usize, u16),
}

impl Mutation {
    pub(crate) fn apply(&self, frame: &[u8]) -> Vec<u8> {
        let mut mutated_frame = frame.to_vec();
        match &self.change {
            Change::Put(offset, bytes) => {
                mutated_frame[*offset..offset + bytes.len()].copy_from_slice(bytes);
            }
            Change::Remove(table, slot) => {
                // Tables share vtables, so this one gets its own, at the end of the frame.
                let old = vtable(frame, *table);
                mutated_frame.resize(frame.len().next_multiple_of(8), 0);
                let new = mutated_frame.len();
                mutated_frame.extend_from_slice(&frame[old..old + u16_at(frame, old)]);
                mutated_frame[new + usize::from(*slot)..][..2].fill(0);
                let vtable_offset = i32::try_from(*table as i64 - new as i64).unwrap();
                mutated_frame[*table..table + 4].copy_from_slice(&vtable_offset.to_le_bytes());
            }
        }
        mutated_frame
    }
}

fn vtable(bytes: &[u8], table: usize) -> usize {
    let vtable_offset = i32::from_le_bytes(bytes[table..table + 4].try_into().unwrap());
    usize::try_from(table as i64 - i64::from(vtable_offset)).unwrap()
}

pub(crate) fn u16_at(bytes: &[u8], offset: usize) -> usize {
    u16::from_le_bytes(bytes[offset..offset + 2].try_into().unwrap()).into()
}

pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> usize {
    u32::from_le_bytes(bytes[offset..offset + 4].try_into().unwrap()) as usize
}

pub(crate) fn follow(bytes: &[u8], offset: usize) -> usize {
    offset + u32_at(bytes, offset)
}

/// The offset of a slot's field, if present.
pub(crate) fn slot(bytes: &[u8], table: usize, slot: u16) -> Option<usize> {
    let vtable = vtable(bytes, table);
    let slot = usize::from(slot);
    if slot + 2 > u16_at(bytes, vtable) || u16_at(bytes, vtable + slot) == 0 {
        return None;
    }
    Some(table + u16_at(bytes, vtable + slot))
}

pub(crate) fn find_layout(name: &str) -> &'static Table {
    SCHEMA
        .tables
        .iter()
        .find(|table| table.name == name)
        .unwrap()
}

/// Every mutation of a frame of the named root.
pub(crate) fn mutations(bytes: &[u8], root: &str) -> Vec<Mutation> {
    let mut all_mutations = Vec::new();
    visit(
        bytes,
        find_layout(root),
        follow(bytes, 0),
        &mut all_mutations,
    );
    all_mutations
}

fn visit(bytes: &[u8], table: &'static Table, position: usize, all_mutations: &mut Vec<Mutation>) {
    for field in &table.fields {
        let Some(offset) = slot(bytes, position, field.slot) else {
            continue;
        };
        let mut change = |label, change| {
            all_mutations.push(Mutation {
                defect: Defect {
                    table: table.name,
                    field: field.name,
                    label,
                },
                change,
            });
        };
        for rule in &field.rules {
            let mut put = |label, position, bytes: &[u8]| {
                change(label, Change::Put(position, bytes.to_vec()))
            };
            match rule {
                Rule::Present => change("absent", Change::Remove(position, field.slot)),
                Rule::NonZero => put("zero", offset, &vec![0; size(&field.kind)]),
                Rule::NonEmpty => put("empty", follow(bytes, offset), &[0; 4]),
                Rule::Length => {
                    let vector = follow(bytes, offset);
                    let shorter = u32_at(bytes, vector) as u32 - 1;
                    put("another length", vector, &shorter.to_le_bytes());
                }
                Rule::Within(low, high) => {
                    let size = size(&field.kind);
                    put("below its range", offset, &(low - 1).to_le_bytes()[..size]);
                    put("above its range", offset, &(high + 1).to_le_bytes()[..size]);
                }
                Rule::Ascending => {
                    let vector = follow(bytes, offset);
                    if u32_at(bytes, vector) > 1 {
                        let first = bytes[vector + 4..vector + 12].to_vec();
                        put("a repeated entry", vector + 12, &first);
                        put("a descent", vector + 4, &[255; 8]);
                    }
                }
            }
        }
        let mut put =
            |label, position, bytes: &[u8]| change(label, Change::Put(position, bytes.to_vec()));
        match &field.kind {
            Kind::Enum(count) => {
                put("the value past its last", offset, &[*count]);
                put("the highest value", offset, &[255]);
            }
            Kind::Union(members) => {
                let past = u8::try_from(members.len()).unwrap() + 1;
                put("the member past its last", offset, &[past]);
                put("no member", offset, &[0]);
                put("the highest member", offset, &[255]);
                change("no value", Change::Remove(position, field.slot + 2));
                let value = slot(bytes, position, field.slot + 2).unwrap();
                let member = members[usize::from(bytes[offset]) - 1];
                visit(
                    bytes,
                    find_layout(member),
                    follow(bytes, value),
                    all_mutations,
                );
            }
            Kind::Table(name) => visit(
                bytes,
                find_layout(name),
                follow(bytes, offset),
                all_mutations,
            ),
            Kind::Tables(name) => {
                let vector = follow(bytes, offset);
                for entry in 1..=u32_at(bytes, vector) {
                    let element = follow(bytes, vector + 4 * entry);
                    visit(bytes, find_layout(name), element, all_mutations);
                }
            }
            Kind::Scalar(_) | Kind::Scalars | Kind::Leaf => {}
        }
    }
}

fn size(kind: &Kind) -> usize {
    match kind {
        Kind::Scalar(size) => *size,
        _ => panic!("scalar constraint on a non-scalar field"),
    }
}

/// Every defect that a frame of the named root can have, from the layout alone.
pub(crate) fn possible_defects(root: &str) -> HashSet<Defect> {
    let mut defects = HashSet::new();
    let mut visited_tables = HashMap::new();
    collect_defects(find_layout(root), &mut visited_tables, &mut defects);
    defects
}

fn collect_defects(
    table: &'static Table,
    visited_tables: &mut HashMap<&'static str, ()>,
    defects: &mut HashSet<Defect>,
) {
    if visited_tables.insert(table.name, ()).is_some() {
        return;
    }
    for field in &table.fields {
        let mut labels = Vec::new();
        for rule in &field.rules {
            match rule {
                Rule::Present => labels.push("absent"),
                Rule::NonZero => labels.push("zero"),
                Rule::NonEmpty => labels.push("empty"),
                Rule::Length => labels.push("another length"),
                Rule::Within(..) => labels.extend(["below its range", "above its range"]),
                Rule::Ascending => labels.extend(["a repeated entry", "a descent"]),
            }
        }
        match &field.kind {
            Kind::Enum(_) => labels.extend(["the value past its last", "the highest value"]),
            Kind::Union(members) => {
                labels.extend([
                    "the member past its last",
                    "no member",
                    "the highest member",
                    "no value",
                ]);
                for member in members {
                    collect_defects(find_layout(member), visited_tables, defects);
                }
            }
            Kind::Table(name) | Kind::Tables(name) => {
                collect_defects(find_layout(name), visited_tables, defects)
            }
            Kind::Scalar(_) | Kind::Scalars | Kind::Leaf => {}
        }
        defects.extend(labels.into_iter().map(|label| Defect {
            table: table.name,
            field: field.name,
            label,
        }));
    }
}
