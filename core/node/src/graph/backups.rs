//! Graph operations for backup and restore.

use std::sync::Arc;

use super::{ResourceVersion, World};
use crate::graph::backup_format::DomainBackup;
use crate::plexus::ast::{Kind, Model};
use crate::plexus::print::print_domain;

impl World {
    /// Returns a domain's backup and its catalog revision.
    pub(crate) fn capture(&self, domain: &str, with_versions: bool) -> Option<(DomainBackup, u64)> {
        let domain = self.domains.get(domain)?;
        let models = domain
            .catalog
            .iter()
            .filter(|model| !matches!(model, Model::Resource(_)))
            .map(|model| format!("CREATE {model};"))
            .collect();
        let resources = domain
            .catalog
            .names(Kind::Resource)
            .map(|name| {
                let versions = if with_versions {
                    domain.versions(name).to_vec()
                } else {
                    Vec::new()
                };
                (name.to_owned(), versions)
            })
            .collect();
        let backup = DomainBackup {
            name: domain.name.clone(),
            create: format!("CREATE {};", print_domain(&domain.name, domain.pace)),
            running: domain.is_running(),
            start_version: domain.start_version,
            time_rate: domain.clock.map(|clock| clock.rate),
            models,
            resources,
        };
        Some((backup, domain.catalog.revision))
    }

    pub(crate) fn import(
        &mut self,
        domain: &str,
        resource: &str,
        versions: Vec<Arc<ResourceVersion>>,
    ) {
        if let Some(domain) = self.domains.get_mut(domain) {
            domain.resources.insert(resource.to_owned(), versions);
        }
    }

    pub(crate) fn set_start_version(&mut self, domain: &str, start_version: u64) {
        if let Some(domain) = self.domains.get_mut(domain) {
            domain.start_version = start_version;
        }
    }
}
