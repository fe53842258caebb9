//! Resource versions.

use nervix_wire::types::{
    ResourceDescription, ResourceEntriesListed, ResourceEntriesUnavailable,
    ResourceVersionDescription, ResourceVersionEntries,
};

use super::domain::Domain;
use super::World;
use crate::archive::contents::Contents;
use crate::archive::spool::Spool;
use crate::plexus::ast::Kind;

/// More entries would make a description too large for a reply.
const MAX_LISTED_ENTRIES: usize = 100_000;

/// One upload that was installed.
#[derive(Debug)]
pub(crate) struct ResourceVersion {
    pub number: u64,
    pub upload_identity: String,
    pub archive: Spool,
    pub contents: Contents,
    pub created_at: i64,
    pub created_by: String,
}

fn hex(digest: [u8; 32]) -> String {
    blake3::Hash::from_bytes(digest).to_hex().to_string()
}

impl ResourceVersion {
    fn describe(&self) -> ResourceVersionDescription {
        let entries = &self.contents.entries;
        let mut manifest = blake3::Hasher::new();
        for entry in entries {
            manifest.update(format!("{entry:?}\n").as_bytes());
        }
        ResourceVersionDescription {
            version: self.number,
            root_checksum: hex(self.archive.digest),
            manifest_checksum: manifest.finalize().to_hex().to_string(),
            file_count: self.contents.files,
            total_bytes: self.contents.bytes,
            created_at: self.created_at,
            created_by_node: self.created_by.clone(),
            entries: if entries.len() > MAX_LISTED_ENTRIES {
                ResourceVersionEntries::ResourceEntriesUnavailable(ResourceEntriesUnavailable {
                    reason: format!("the version has {} entries", entries.len()),
                })
            } else {
                ResourceVersionEntries::ResourceEntriesListed(ResourceEntriesListed {
                    entries: entries.clone(),
                })
            },
        }
    }
}

pub(crate) fn describe(domain: &Domain, resource: &str) -> ResourceDescription {
    let versions = domain.versions(resource);
    ResourceDescription {
        resource: resource.to_owned(),
        latest_version: versions.last().map(|version| version.number),
        versions: versions.iter().map(|version| version.describe()).collect(),
        usages: Vec::new(),
    }
}

impl World {
    pub(crate) fn has_resource(&self, domain: &str, resource: &str) -> bool {
        self.domains
            .get(domain)
            .is_some_and(|domain| domain.catalog.get(Kind::Resource, resource).is_some())
    }

    /// Finds a version, with its domain and resource, by upload identity.
    pub(crate) fn find_upload(&self, identity: &str) -> Option<(&str, &str, &ResourceVersion)> {
        self.domains.values().find_map(|domain| {
            domain.resources.iter().find_map(|(resource, versions)| {
                let installed = versions
                    .iter()
                    .find(|version| version.upload_identity == identity)?;
                Some((domain.name.as_str(), resource.as_str(), installed.as_ref()))
            })
        })
    }

    /// Adds a version to a declared resource and returns its number.
    pub(crate) fn install(
        &mut self,
        domain: &str,
        resource: &str,
        mut version: ResourceVersion,
    ) -> u64 {
        let Some(domain) = self.domains.get_mut(domain) else {
            return 0;
        };
        let versions = domain.resources.entry(resource.to_owned()).or_default();
        version.number = versions
            .last()
            .map_or(1, |last| last.number.saturating_add(1));
        let number = version.number;
        versions.push(version.into());
        number
    }
}
