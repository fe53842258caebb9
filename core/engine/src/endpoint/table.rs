//! A session's endpoints, kept so that an event visits none that is idle.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use super::state::Endpoint;
use crate::api::EndpointId;
use crate::invariant::expected;

/// Every mutable access makes an endpoint active, so no change can go unnoticed.
#[derive(Debug, Default)]
pub(super) struct EndpointTable {
    all: BTreeMap<EndpointId, Endpoint>,
    /// Includes every endpoint that is not idle.
    active: BTreeSet<EndpointId>,
}

impl Deref for EndpointTable {
    type Target = BTreeMap<EndpointId, Endpoint>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl EndpointTable {
    pub(super) fn insert(&mut self, id: EndpointId, endpoint: Endpoint) {
        self.active.insert(id);
        self.all.insert(id, endpoint);
    }

    pub(super) fn remove(&mut self, id: &EndpointId) -> Option<Endpoint> {
        self.active.remove(id);
        self.all.remove(id)
    }

    pub(super) fn get_mut(&mut self, id: &EndpointId) -> Option<&mut Endpoint> {
        let endpoint = self.all.get_mut(id)?;
        self.active.insert(*id);
        Some(endpoint)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Endpoint> {
        self.active.extend(self.all.keys());
        self.all.values_mut()
    }

    pub(super) fn active(&self) -> impl Iterator<Item = (EndpointId, &Endpoint)> {
        let ids = self.active.iter();
        ids.filter_map(|id| Some((*id, expected(self.all.get(id))?)))
    }

    pub(super) fn active_ids(&self) -> Vec<EndpointId> {
        self.active.iter().copied().collect()
    }

    /// Leaves the idle endpoints out until they are next changed.
    pub(super) fn deactivate_idle(&mut self) {
        let is_busy = |endpoint: &Endpoint| !endpoint.is_idle();
        self.active
            .retain(|id| self.all.get(id).is_some_and(is_busy));
    }
}
