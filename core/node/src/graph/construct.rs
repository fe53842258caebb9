//! Checks the clauses of a route (INHERIT, SET, WHERE, BRANCHED BY, ON MESSAGE ERROR) against the
//! schemas that it connects, and compiles them.

use std::collections::BTreeSet;

use nervix_wire::types::{ModelKind, NodeRef};

use super::catalog::{Catalog, RelayView};
use super::eval::Slot;
use super::expr::{check_filter, check_value, Context, Scope, TypedExpr};
use super::failure::Failure;
use super::fields::field_hint;
use super::program::Program;
use super::relay::ErrorPolicy;
use crate::plexus::ast::{
    Assignment, Emitter, Expr, Field, FieldType, Ingestor, Inherit, MessageError, Name, Route,
    Scalar, Timestamp,
};

/// A compiled route of an ingestor, or input of an emitter.
#[derive(Debug, Clone)]
pub(crate) struct CompiledRoute {
    pub program: Program,
    pub filter: Option<TypedExpr>,
    pub key: Option<Program>,
    pub errors: ErrorPolicy,
}

pub(crate) fn check_ingestor(catalog: &Catalog, ingestor: &Ingestor) -> Result<(), Failure> {
    let input = &catalog.find_schema(&ingestor.schema)?.fields;
    match &ingestor.timestamp {
        Some(Timestamp::At(name)) => {
            let (_, field) = find_field(input, name, &ingestor.schema)?;
            if field.field_type != FieldType::Scalar(Scalar::Datetime) || field.optional {
                let message = format!("TIMESTAMP AT needs a required DATETIME, not `{field}`");
                return Err(Failure::name(message, name));
            }
        }
        None if catalog.paced => {
            let message = "an ingestor of a paced domain needs TIMESTAMP NOW or TIMESTAMP AT";
            return Err(Failure::name(message, &ingestor.name));
        }
        _ => (),
    }
    for route in &ingestor.routes {
        compile_route(catalog, ingestor, route)?;
    }
    Ok(())
}

pub(crate) fn check_emitter(catalog: &Catalog, emitter: &Emitter) -> Result<(), Failure> {
    let mut seen = BTreeSet::new();
    for name in &emitter.relays {
        if !seen.insert(&name.text) {
            return Err(Failure::name(
                format!("the relay `{name}` is named twice"),
                name,
            ));
        }
        compile_input(catalog, emitter, name)?;
    }
    Ok(())
}

pub(crate) fn compile_route(
    catalog: &Catalog,
    ingestor: &Ingestor,
    route: &Route,
) -> Result<CompiledRoute, Failure> {
    let input = &catalog.find_schema(&ingestor.schema)?.fields;
    let relay = catalog.find_relay(&route.relay)?;
    let endpoint = NodeRef {
        kind: ModelKind::Ingestor,
        name: ingestor.name.text.clone(),
    };
    Ok(CompiledRoute {
        program: Builder::new(input, relay.fields, &route.relay)
            .inherit(route.inherit.as_ref(), &ingestor.schema)?
            .build(&route.set, Context::Set)?,
        filter: compile_filter(route.filter.as_ref(), input, relay.fields)?,
        key: compile_key(route, input, &relay)?,
        errors: compile_errors(catalog, &route.message_error, input, endpoint)?,
    })
}

pub(crate) fn compile_input(
    catalog: &Catalog,
    emitter: &Emitter,
    relay: &Name,
) -> Result<CompiledRoute, Failure> {
    let output = &catalog.find_schema(&emitter.schema)?.fields;
    let input = catalog.find_relay(relay)?.fields;
    let endpoint = NodeRef {
        kind: ModelKind::Emitter,
        name: emitter.name.text.clone(),
    };
    let builder = Builder {
        external: true,
        ..Builder::new(input, output, &emitter.schema)
    };
    Ok(CompiledRoute {
        program: builder
            .inherit(emitter.inherit.as_ref(), relay)?
            .build(&emitter.set, Context::Set)?,
        filter: compile_filter(emitter.filter.as_ref(), input, output)?,
        key: None,
        errors: compile_errors(catalog, &emitter.message_error, input, endpoint)?,
    })
}

fn compile_filter(
    filter: Option<&Expr>,
    input: &[Field],
    output: &[Field],
) -> Result<Option<TypedExpr>, Failure> {
    let scope = Scope::new(Context::Where(output), input);
    filter
        .map(|filter| check_filter(filter, &scope))
        .transpose()
}

fn compile_key(
    route: &Route,
    input: &[Field],
    relay: &RelayView<'_>,
) -> Result<Option<Program>, Failure> {
    let expected = match (&route.branching, relay.branch) {
        (None, None) => return Ok(None),
        (Some(branching), Some((branch, key))) if branching.branch == branch.name => {
            return Builder::new(input, key, &branching.branch)
                .build(&branching.set, Context::Key(relay.fields))
                .map(Some);
        }
        (_, Some((branch, _))) => format!("BRANCHED BY {}", branch.name),
        (_, None) => "UNBRANCHED".to_owned(),
    };
    let location = route
        .branching
        .as_ref()
        .map_or(&route.relay, |branching| &branching.branch);
    Err(Failure::name(
        format!("a route to the relay `{}` must be {expected}", route.relay),
        location,
    ))
}

fn compile_errors(
    catalog: &Catalog,
    policy: &MessageError,
    input: &[Field],
    endpoint: NodeRef,
) -> Result<ErrorPolicy, Failure> {
    Ok(match policy {
        MessageError::Log => ErrorPolicy::Log(endpoint),
        MessageError::Ignore => ErrorPolicy::Ignore,
        MessageError::SendTo { relay: name, set } => {
            let relay = catalog.find_relay(name)?;
            if relay.branch.is_some() {
                return Err(Failure::unsupported("SEND TO a branched relay", name.span));
            }
            ErrorPolicy::SendTo {
                relay: name.text.clone(),
                program: Builder::new(input, relay.fields, name)
                    .build(set, Context::ErrorSet(&endpoint.name))?,
            }
        }
    })
}

/// Returns a field with its column. `owner` names the schema or relay in the error.
fn find_field<'a>(
    fields: &'a [Field],
    name: &Name,
    owner: &Name,
) -> Result<(usize, &'a Field), Failure> {
    (0..)
        .zip(fields)
        .find(|(_, field)| field.name == *name)
        .ok_or_else(|| {
            let hint = field_hint(&name.text, fields);
            Failure::name(format!("`{owner}` has no field `{name}`{hint}"), name)
        })
}

/// Collects the assignments that construct one row.
struct Builder<'a> {
    input: &'a [Field],
    target: &'a [Field],
    target_name: &'a Name,
    /// Whether the row leaves Nervix, so that not even a SENSITIVE field protects a value.
    external: bool,
    columns: Vec<usize>,
    values: Vec<TypedExpr>,
}

impl<'a> Builder<'a> {
    fn new(input: &'a [Field], target: &'a [Field], target_name: &'a Name) -> Self {
        Self {
            input,
            target,
            target_name,
            external: false,
            columns: Vec::new(),
            values: Vec::new(),
        }
    }

    fn inherit(mut self, inherit: Option<&Inherit>, source: &Name) -> Result<Self, Failure> {
        match inherit {
            None => (),
            Some(Inherit::All { except }) => {
                for name in except {
                    find_field(self.input, name, source)?;
                }
                for (column, field) in self.input.iter().enumerate() {
                    if !except.contains(&field.name) {
                        self.copy(column, field)
                            .map_err(|message| Failure::name(message, self.target_name))?;
                    }
                }
            }
            Some(Inherit::Fields(names)) => {
                for name in names {
                    let (column, field) = find_field(self.input, name, source)?;
                    self.copy(column, field)
                        .map_err(|message| Failure::name(message, name))?;
                }
            }
        }
        Ok(self)
    }

    fn copy(&mut self, from: usize, field: &Field) -> Result<(), String> {
        let (name, owner) = (&field.name, self.target_name);
        let (column, into) = find_field(self.target, name, owner)
            .map_err(|_| format!("`{owner}` has no field `{name}`; leave it out of INHERIT"))?;
        if into.field_type != field.field_type || into.optional != field.optional {
            return Err(format!(
                "cannot inherit `{field}` as `{into}`; leave it out of INHERIT and use SET"
            ));
        }
        self.assign(column, into, TypedExpr::column(Slot::Input(from), field))
    }

    fn assign(&mut self, column: usize, field: &Field, value: TypedExpr) -> Result<(), String> {
        let name = &field.name;
        if value.nullable && !field.optional {
            return Err(format!(
                "the field `{name}` is required, but the value can be NULL; use coalesce()"
            ));
        }
        if value.sensitive && (self.external || !field.sensitive) {
            return Err(format!(
                "the field `{name}` would expose a sensitive value; \
                 leave it out, or SET it with leak_sensitive()"
            ));
        }
        self.columns.push(column);
        self.values.push(value);
        Ok(())
    }

    fn build(mut self, set: &[Assignment], context: Context<'_>) -> Result<Program, Failure> {
        let owner = self.target_name;
        for Assignment { target, value } in set {
            let (column, field) = find_field(self.target, target, owner)?;
            let scope = Scope {
                context,
                input: self.input,
                target: self.target,
                assigned: &self.columns,
            };
            let checked = check_value(value, &scope, &field.field_type)?;
            self.assign(column, field, checked)
                .map_err(|message| Failure::at(message, value.span))?;
        }
        for (column, Field { name, optional, .. }) in self.target.iter().enumerate() {
            if !optional && !self.columns.contains(&column) {
                let message = format!("the required field `{name}` of `{owner}` has no value");
                return Err(Failure::name(message, owner));
            }
        }
        Ok(Program::new(
            self.target,
            self.columns.into_iter().zip(self.values).collect(),
        ))
    }
}
