//! Model lookup within a domain.

use std::collections::BTreeMap;

use super::failure::Failure;
use crate::plexus::ast::{Branch, Field, Kind, Model, Name, Relay, Schema};

/// The models of a domain, by kind and name.
#[derive(Debug, Clone, Default)]
pub(crate) struct Catalog {
    /// The name of the domain, for messages.
    pub domain: String,
    pub(super) models: BTreeMap<(Kind, String), Model>,
    /// Incremented on every change.
    pub revision: u64,
    /// Whether the domain is paced, so that every ingestor needs TIMESTAMP.
    pub paced: bool,
    /// Set during a transaction's run of model statements: references are checked at its end.
    pub deferred: bool,
}

/// A relay with everything it refers to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RelayView<'a> {
    pub relay: &'a Relay,
    pub fields: &'a [Field],
    pub branch: Option<(&'a Branch, &'a [Field])>,
}

impl Catalog {
    pub(crate) fn get(&self, kind: Kind, name: &str) -> Option<&Model> {
        self.models.get(&(kind, name.to_string()))
    }

    pub(crate) fn names(&self, kind: Kind) -> impl Iterator<Item = &str> + Clone {
        self.models
            .keys()
            .filter(move |(model_kind, _)| *model_kind == kind)
            .map(|(_, name)| name.as_str())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Model> {
        self.models.values()
    }

    pub(crate) fn schema(&self, name: &str) -> Option<&Schema> {
        match self.get(Kind::Schema, name) {
            Some(Model::Schema(schema)) => Some(schema),
            _ => None,
        }
    }

    pub(crate) fn branch(&self, name: &str) -> Option<&Branch> {
        match self.get(Kind::Branch, name) {
            Some(Model::Branch(branch)) => Some(branch),
            _ => None,
        }
    }

    pub(crate) fn relay(&self, name: &str) -> Option<&Relay> {
        match self.get(Kind::Relay, name) {
            Some(Model::Relay(relay)) => Some(relay),
            _ => None,
        }
    }

    /// Returns a relay with its fields and branch, or `None` if it does not exist.
    pub(crate) fn relay_view(&self, name: &str) -> Option<RelayView<'_>> {
        let relay = self.relay(name)?;
        let fields = &self.schema(&relay.schema.text)?.fields;
        let branch = match &relay.branch {
            None => None,
            Some(name) => {
                let branch = self.branch(&name.text)?;
                Some((branch, self.schema(&branch.schema.text)?.fields.as_slice()))
            }
        };
        Some(RelayView {
            relay,
            fields,
            branch,
        })
    }

    /// Looks up a model. The error's span covers the name.
    pub(crate) fn find(&self, kind: Kind, name: &Name) -> Result<&Model, Failure> {
        self.get(kind, &name.text)
            .ok_or_else(|| self.not_found_error(kind, name))
    }

    pub(crate) fn find_schema(&self, name: &Name) -> Result<&Schema, Failure> {
        self.schema(&name.text)
            .ok_or_else(|| self.not_found_error(Kind::Schema, name))
    }

    pub(crate) fn find_branch(&self, name: &Name) -> Result<&Branch, Failure> {
        self.branch(&name.text)
            .ok_or_else(|| self.not_found_error(Kind::Branch, name))
    }

    pub(crate) fn find_relay(&self, name: &Name) -> Result<RelayView<'_>, Failure> {
        self.relay_view(&name.text)
            .ok_or_else(|| self.not_found_error(Kind::Relay, name))
    }

    pub(crate) fn not_found_error(&self, kind: Kind, name: &Name) -> Failure {
        Failure::name(self.not_found_message(kind, &name.text), name)
    }

    /// Returns the error message for a missing model.
    pub(crate) fn not_found_message(&self, kind: Kind, name: &str) -> String {
        format!(
            "{} '{name}' does not exist in domain '{}'",
            kind.word(),
            self.domain
        )
    }

    /// Returns the relays whose row schema depends on this schema.
    pub(crate) fn relays_of_schema(&self, schema: &str) -> Vec<String> {
        let uses_schema = |relay: &Relay| {
            relay.schema.text == schema
                || relay
                    .branch
                    .as_ref()
                    .and_then(|branch| self.branch(&branch.text))
                    .is_some_and(|branch| branch.schema.text == schema)
        };
        self.models
            .values()
            .filter_map(|model| match model {
                Model::Relay(relay) if uses_schema(relay) => Some(relay.name.text.clone()),
                _ => None,
            })
            .collect()
    }
}
