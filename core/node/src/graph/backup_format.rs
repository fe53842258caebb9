//! The loopback node's backup format: a tar archive whose first entry is a manifest.

use std::io::{self, Read};
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::archive::contents;
use crate::archive::spool::{Spool, SpoolWriter};
use crate::config::Account;
use crate::graph::ResourceVersion;

const FORMAT: &str = "nervix-loopback backup 1";
const MANIFEST: &str = "manifest.json";

#[derive(Debug)]
pub(crate) struct Backup {
    pub captured_at: i64,
    /// Present only in cluster backups.
    pub users: Option<Vec<Account>>,
    pub domains: Vec<DomainBackup>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct DomainBackup {
    pub name: String,
    /// The CREATE DOMAIN statement.
    pub create: String,
    pub running: bool,
    pub start_version: u64,
    pub time_rate: Option<f64>,
    /// The CREATE statements of its models, in dependency order.
    pub models: Vec<String>,
    /// Stored beside the description, since each version is a part of the archive.
    #[serde(skip)]
    pub resources: Vec<(String, Vec<Arc<ResourceVersion>>)>,
}

#[derive(Serialize, Deserialize)]
struct Manifest {
    format: String,
    captured_at: i64,
    /// Each user's name and the digest of their password.
    users: Option<Vec<(String, [u8; 32])>>,
    domains: usize,
    /// The digest of each later entry: a domain's description, then its resource versions.
    digests: Vec<[u8; 32]>,
}

#[derive(Serialize, Deserialize)]
struct Description {
    domain: DomainBackup,
    resources: Vec<(String, Vec<VersionEntry>)>,
}

#[derive(Serialize, Deserialize)]
struct VersionEntry {
    number: u64,
    created_at: i64,
    created_by: String,
}

/// The size of a domain's sections in an archive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Sections {
    pub count: u64,
    pub bytes: u64,
}

impl DomainBackup {
    fn describe(&self) -> Vec<u8> {
        let entry = |version: &Arc<ResourceVersion>| VersionEntry {
            number: version.number,
            created_at: version.created_at,
            created_by: version.created_by.clone(),
        };
        let resources = self.resources.iter();
        let description = Description {
            domain: self.clone(),
            resources: resources
                .map(|(name, versions)| (name.clone(), versions.iter().map(entry).collect()))
                .collect(),
        };
        // These types have no map keys or custom serializers that could fail.
        serde_json::to_vec(&description).unwrap_or_default()
    }

    /// Reads a description and its resource versions from consecutive parts.
    fn read(mut next_part: impl FnMut() -> Option<Spool>) -> Option<Self> {
        let Description {
            mut domain,
            resources,
        } = parse_json(&next_part()?)?;
        for (name, entries) in resources {
            let mut versions = Vec::new();
            for entry in entries {
                let archive = next_part()?;
                versions.push(Arc::new(ResourceVersion {
                    number: entry.number,
                    // Upload identities are specific to a cluster.
                    upload_identity: String::new(),
                    contents: contents::read(&archive).ok()?,
                    archive,
                    created_at: entry.created_at,
                    created_by: entry.created_by,
                }));
            }
            domain.resources.push((name, versions));
        }
        Some(domain)
    }

    fn versions(&self) -> impl Iterator<Item = &Arc<ResourceVersion>> {
        self.resources.iter().flat_map(|(_, versions)| versions)
    }

    pub(crate) fn sections(&self) -> Sections {
        let versions = self.versions();
        versions.fold(
            Sections {
                count: 1,
                bytes: self.describe().len() as u64,
            },
            |sections, version| Sections {
                count: sections.count + 1,
                bytes: sections.bytes.saturating_add(version.archive.bytes),
            },
        )
    }
}

fn append(
    tar: &mut tar::Builder<SpoolWriter>,
    path: &str,
    bytes: u64,
    content: impl Read,
) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_size(bytes);
    header.set_mode(0o600);
    tar.append_data(&mut header, path, content)
}

impl Backup {
    pub(crate) fn write(&self) -> io::Result<Spool> {
        let mut digests = Vec::new();
        for domain in &self.domains {
            digests.push(blake3::hash(&domain.describe()).into());
            digests.extend(domain.versions().map(|version| version.archive.digest));
        }
        let user = |account: &Account| (account.user.clone(), account.password.into());
        let manifest = serde_json::to_vec(&Manifest {
            format: FORMAT.to_owned(),
            captured_at: self.captured_at,
            users: self
                .users
                .as_ref()
                .map(|users| users.iter().map(user).collect()),
            domains: self.domains.len(),
            digests,
        })?;
        let mut tar = tar::Builder::new(SpoolWriter::new()?);
        append(
            &mut tar,
            MANIFEST,
            manifest.len() as u64,
            manifest.as_slice(),
        )?;
        for (number, domain) in self.domains.iter().enumerate() {
            let text = domain.describe();
            let path = format!("{number}/domain.json");
            append(&mut tar, &path, text.len() as u64, text.as_slice())?;
            for (index, version) in domain.versions().enumerate() {
                let archive = &version.archive;
                let path = format!("{number}/{index}.tar");
                append(&mut tar, &path, archive.bytes, archive.reader())?;
            }
        }
        Ok(tar.into_inner()?.finish())
    }

    pub(crate) fn read(archive: &Spool) -> Result<Self, String> {
        let foreign = || "the archive is not a nervix-loopback backup".to_owned();
        let mut tar = tar::Archive::new(archive.reader());
        let mut entries = tar.entries().map_err(|_| foreign())?;
        let mut next = || -> Option<Spool> {
            let mut entry = entries.next()?.ok()?;
            let mut part = SpoolWriter::new().ok()?;
            io::copy(&mut entry, &mut part).ok()?;
            Some(part.finish())
        };
        let manifest = next()
            .and_then(|part| parse_json::<Manifest>(&part))
            .filter(|manifest| manifest.format == FORMAT)
            .ok_or_else(foreign)?;
        let mut digests = manifest.digests.into_iter();
        let mut next_verified = || next().filter(|part| digests.next() == Some(part.digest));
        let domains = (0..manifest.domains)
            .map(|_| DomainBackup::read(&mut next_verified))
            .collect::<Option<_>>()
            .ok_or("the archive is damaged")?;
        let account = |(user, password): (String, [u8; 32])| Account {
            user,
            password: password.into(),
        };
        Ok(Self {
            captured_at: manifest.captured_at,
            users: manifest
                .users
                .map(|users| users.into_iter().map(account).collect()),
            domains,
        })
    }
}

fn parse_json<T: DeserializeOwned>(part: &Spool) -> Option<T> {
    serde_json::from_reader(io::BufReader::new(part.reader())).ok()
}
