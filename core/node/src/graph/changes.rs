//! Creating, altering and dropping the models of a domain.
//!
//! A change must leave a graph that builds, unless a transaction has deferred that check.

use std::collections::BTreeSet;

use super::catalog::Catalog;
use super::construct;
use super::failure::Failure;
use super::fields::field_hint;
use crate::plexus::ast::{
    Branch, Emitter, Field, FieldType, Kind, MessageError, Model, Name, Relay, RelayChange, Schema,
    SchemaChange,
};

/// More fields than this would make replies that list them too large for any reader.
const MAX_FIELDS: usize = 1_024;

/// The most that fits in a frame. In Arrow, even a null fixed list occupies its full length.
const MAX_FIXED_ELEMENTS: u64 = 262_144;

impl Catalog {
    /// Validates and adds a new model.
    pub(crate) fn create(&mut self, model: Model) -> Result<(), Failure> {
        let kind = model.kind();
        let name = model.name();
        if self.get(kind, &name.text).is_some() {
            return Err(Failure::name(
                format!("the {} `{}` already exists", kind.word(), name.text),
                name,
            ));
        }
        if !self.deferred {
            self.check(&model)?;
        }
        self.models.insert((kind, name.text.clone()), model);
        self.revision += 1;
        Ok(())
    }

    /// The models that refer to this one.
    pub(crate) fn dependents<'a>(
        &'a self,
        kind: Kind,
        name: &'a str,
    ) -> impl Iterator<Item = &'a Model> {
        let models = self.models.values();
        models.filter(move |model| dependencies(model).contains(&(kind, name)))
    }

    /// Removes a model that nothing uses.
    pub(crate) fn drop_model(&mut self, kind: Kind, name: &Name) -> Result<(), Failure> {
        self.find(kind, name)?;
        if let Some(user) = self
            .dependents(kind, &name.text)
            .next()
            .filter(|_| !self.deferred)
        {
            return Err(Failure::name(
                format!(
                    "the {} `{}` is used by the {} `{}`; drop that first",
                    kind.word(),
                    name.text,
                    user.kind().word(),
                    user.name().text
                ),
                name,
            ));
        }
        self.models.remove(&(kind, name.text.clone()));
        self.revision += 1;
        Ok(())
    }

    /// Alters a relay. Returns whether its row schema changed.
    pub(crate) fn alter_relay(
        &mut self,
        name: &Name,
        changes: &[RelayChange],
    ) -> Result<bool, Failure> {
        let before = self
            .relay(&name.text)
            .cloned()
            .ok_or_else(|| self.not_found_error(Kind::Relay, name))?;
        let mut after = before.clone();
        for change in changes {
            match change {
                RelayChange::Schema(schema) => {
                    if !self.deferred {
                        self.find_schema(schema)?;
                    }
                    after.schema = schema.clone();
                }
                RelayChange::Unbranched => after.branch = None,
                RelayChange::BranchedBy(branch) => {
                    if !self.deferred {
                        self.find_branch(branch)?;
                    }
                    after.branch = Some(branch.clone());
                }
                RelayChange::Materialized(false) if !after.materialized => {
                    let message = format!("the relay `{name}` has no materialized state");
                    return Err(Failure::name(message, name));
                }
                RelayChange::Materialized(keep) => after.materialized = *keep,
                RelayChange::Capacity(capacity) => after.capacity = Some(*capacity),
            }
        }
        let changed = before.schema != after.schema || before.branch != after.branch;
        self.replace(Model::Relay(after))?;
        Ok(changed)
    }

    pub(crate) fn alter_schema(
        &mut self,
        name: &Name,
        changes: &[SchemaChange],
    ) -> Result<(), Failure> {
        let mut after = self.find_schema(name)?.clone();
        for change in changes {
            change_field(&mut after, change)?;
            check_schema(&after)?;
        }
        self.replace(Model::Schema(after))
    }

    /// Replaces a model, provided the graph remains valid.
    fn replace(&mut self, model: Model) -> Result<(), Failure> {
        let mut after = self.clone();
        let key = (model.kind(), model.name().text.clone());
        after.models.insert(key, model);
        after.revision += 1;
        if !self.deferred {
            after.check_all()?;
        }
        *self = after;
        Ok(())
    }

    /// Checks that the graph as a whole builds.
    pub(crate) fn check_all(&self) -> Result<(), Failure> {
        for model in self.models.values() {
            let context = format!("model '{}' in domain '{}'", model.name(), self.domain);
            let mut required = dependencies(model).into_iter();
            if let Some((kind, name)) =
                required.find(|(kind, name)| self.get(*kind, name).is_none())
            {
                let kind = kind.word();
                return Err(Failure::new(format!(
                    "{context} requires missing {kind} '{name}'"
                )));
            }
            self.check(model)
                .map_err(|failure| failure.with_context(&context))?;
        }
        Ok(())
    }

    /// Validates a model against the catalog.
    fn check(&self, model: &Model) -> Result<(), Failure> {
        match model {
            Model::Schema(schema) => check_schema(schema),
            Model::Branch(branch) => self.check_branch(branch),
            Model::Relay(relay) => {
                self.find_schema(&relay.schema)?;
                match &relay.branch {
                    Some(branch) => self.find_branch(branch).map(|_| ()),
                    None => Ok(()),
                }
            }
            Model::Ingestor(ingestor) => construct::check_ingestor(self, ingestor),
            Model::Emitter(emitter) => construct::check_emitter(self, emitter),
            Model::Resource(_) => Ok(()),
        }
    }

    fn check_branch(&self, branch: &Branch) -> Result<(), Failure> {
        let schema = self.find_schema(&branch.schema)?;
        match schema
            .fields
            .iter()
            .find(|field| !matches!(field.field_type, FieldType::Scalar(_)))
        {
            Some(field) => Err(Failure::name(
                format!(
                    "`{}` is a list, and the key of a branch has none",
                    field.name.text
                ),
                &branch.schema,
            )),
            None => Ok(()),
        }
    }
}

fn change_field(schema: &mut Schema, change: &SchemaChange) -> Result<(), Failure> {
    match change {
        SchemaChange::Add(field) => schema.fields.push(field.clone()),
        SchemaChange::Drop(name) => {
            field_mut(schema, name)?;
            schema.fields.retain(|field| field.name != *name);
            if schema.fields.is_empty() {
                return Err(Failure::name("a schema keeps at least one field", name));
            }
        }
        SchemaChange::Rename(_, to) if schema.fields.iter().any(|field| field.name == *to) => {
            return Err(Failure::name(
                format!("the field `{to}` already exists"),
                to,
            ));
        }
        SchemaChange::Rename(name, to) => field_mut(schema, name)?.name = to.clone(),
        SchemaChange::Type(name, to) => {
            let field = field_mut(schema, name)?;
            field.field_type = to.clone();
            // A diagnostic about the new type must point into this statement.
            field.name.span = name.span;
        }
        SchemaChange::Optional(name, set) => field_mut(schema, name)?.optional = *set,
        SchemaChange::Sensitive(name, set) => field_mut(schema, name)?.sensitive = *set,
    }
    Ok(())
}

fn field_mut<'a>(schema: &'a mut Schema, name: &Name) -> Result<&'a mut Field, Failure> {
    let hint = field_hint(&name.text, &schema.fields);
    let message = format!("the schema `{}` has no field `{name}`{hint}", schema.name);
    schema
        .fields
        .iter_mut()
        .find(|field| field.name == *name)
        .ok_or_else(|| Failure::name(message, name))
}

fn check_schema(schema: &Schema) -> Result<(), Failure> {
    if let Some(field) = schema.fields.get(MAX_FIELDS) {
        return Err(Failure::name(
            format!("a schema has at most {MAX_FIELDS} fields"),
            &field.name,
        ));
    }
    let mut seen = BTreeSet::new();
    for field in &schema.fields {
        if !seen.insert(field.name.text.as_str()) {
            return Err(Failure::name(
                format!("the field `{}` is declared twice", field.name.text),
                &field.name,
            ));
        }
        if fixed_elements(&field.field_type).is_none_or(|elements| elements > MAX_FIXED_ELEMENTS) {
            return Err(Failure::name(
                format!(
                    "the fixed list `{}` has more than {MAX_FIXED_ELEMENTS} elements, which no \
                     frame can carry",
                    field.name.text
                ),
                &field.name,
            ));
        }
    }
    Ok(())
}

/// Returns the total element count of a type's fixed lists, or `None` on overflow.
fn fixed_elements(field_type: &FieldType) -> Option<u64> {
    match field_type {
        FieldType::Scalar(_) => Some(1),
        FieldType::List(element) => fixed_elements(element),
        FieldType::FixedList { element, length } => {
            fixed_elements(element)?.checked_mul(u64::from(*length))
        }
    }
}

fn dependencies(model: &Model) -> Vec<(Kind, &str)> {
    fn error_relay(error: &MessageError) -> Option<(Kind, &str)> {
        match error {
            MessageError::SendTo { relay, .. } => Some((Kind::Relay, relay.text.as_str())),
            MessageError::Log | MessageError::Ignore => None,
        }
    }
    match model {
        Model::Schema(_) | Model::Resource(_) => Vec::new(),
        Model::Branch(branch) => vec![(Kind::Schema, branch.schema.text.as_str())],
        Model::Relay(Relay { schema, branch, .. }) => {
            let mut required = vec![(Kind::Schema, schema.text.as_str())];
            required.extend(branch.iter().map(|name| (Kind::Branch, name.text.as_str())));
            required
        }
        Model::Ingestor(ingestor) => {
            let mut required = vec![(Kind::Schema, ingestor.schema.text.as_str())];
            for route in &ingestor.routes {
                required.push((Kind::Relay, &route.relay.text));
                if let Some(branching) = &route.branching {
                    required.push((Kind::Branch, &branching.branch.text));
                }
                required.extend(error_relay(&route.message_error));
            }
            required
        }
        Model::Emitter(emitter) => {
            let Emitter {
                schema,
                relays,
                message_error,
                ..
            } = emitter.as_ref();
            let mut required = vec![(Kind::Schema, schema.text.as_str())];
            required.extend(relays.iter().map(|name| (Kind::Relay, name.text.as_str())));
            required.extend(error_relay(message_error));
            required
        }
    }
}
