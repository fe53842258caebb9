//! The loopback node's backup format: a tar archive whose first entry is a manifest.

use std::io::{self, Read};
use std::sync::Arc;

use serde_json::{json, Value};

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

#[derive(Debug, Clone)]
pub(crate) struct DomainBackup {
    pub name: String,
    /// The CREATE DOMAIN statement.
    pub create: String,
    pub running: bool,
    pub start_version: u64,
    pub time_rate: Option<f64>,
    /// The CREATE statements of its models, in dependency order.
    pub models: Vec<String>,
    pub resources: Vec<(String, Vec<Arc<ResourceVersion>>)>,
}

/// The size of a domain's sections in an archive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Sections {
    pub count: u64,
    pub bytes: u64,
}

impl DomainBackup {
    fn describe(&self) -> Value {
        let resources: Vec<Value> = self
            .resources
            .iter()
            .map(|(resource, versions)| {
                let versions: Vec<Value> = versions
                    .iter()
                    .map(|version| {
                        json!({
                            "version": version.number,
                            "created_at": version.created_at,
                            "created_by": version.created_by,
                        })
                    })
                    .collect();
                json!({ "resource": resource, "versions": versions })
            })
            .collect();
        json!({
            "domain": self.name,
            "create": self.create,
            "running": self.running,
            "start_version": self.start_version,
            "time_rate": self.time_rate,
            "models": self.models,
            "resources": resources,
        })
    }

    fn versions(&self) -> impl Iterator<Item = &Arc<ResourceVersion>> {
        self.resources.iter().flat_map(|(_, versions)| versions)
    }

    pub(crate) fn sections(&self) -> Sections {
        let versions = self.versions();
        versions.fold(
            Sections {
                count: 1,
                bytes: self.describe().to_string().len() as u64,
            },
            |sections, version| Sections {
                count: sections.count + 1,
                bytes: sections.bytes.saturating_add(version.archive.bytes),
            },
        )
    }
}

fn hex(digest: &[u8; 32]) -> String {
    blake3::Hash::from_bytes(*digest).to_hex().to_string()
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
        let mut parts = Vec::new();
        for (number, domain) in self.domains.iter().enumerate() {
            let text = domain.describe().to_string();
            parts.push(json!({
                "part": format!("{number}/domain.json"),
                "bytes": text.len(),
                "digest": hex(blake3::hash(text.as_bytes()).as_bytes()),
            }));
            parts.extend(domain.versions().enumerate().map(|(at, version)| {
                json!({
                    "part": format!("{number}/{at}.tar"),
                    "bytes": version.archive.bytes,
                    "digest": hex(&version.archive.digest),
                })
            }));
        }
        let users = self.users.as_ref().map(|users| {
            let users = users.iter().map(|account| {
                json!({ "user": account.user, "password": account.password.to_hex().as_str() })
            });
            users.collect::<Vec<Value>>()
        });
        let manifest = json!({
            "format": FORMAT,
            "captured_at": self.captured_at,
            "scope": if users.is_some() { "cluster" } else { "domain" },
            "users": users,
            "domains": self.domains.len(),
            "parts": parts,
        })
        .to_string();
        let mut tar = tar::Builder::new(SpoolWriter::new()?);
        append(
            &mut tar,
            MANIFEST,
            manifest.len() as u64,
            manifest.as_bytes(),
        )?;
        for (number, domain) in self.domains.iter().enumerate() {
            let text = domain.describe().to_string();
            let path = format!("{number}/domain.json");
            append(&mut tar, &path, text.len() as u64, text.as_bytes())?;
            for (at, version) in domain.versions().enumerate() {
                let archive = &version.archive;
                let path = format!("{number}/{at}.tar");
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
        let manifest = &next()
            .and_then(|part| parse_json(&part))
            .ok_or_else(foreign)?;
        if manifest["format"] != FORMAT {
            return Err(foreign());
        }
        let corrupt = || "the archive is damaged".to_owned();
        let mut parts = manifest["parts"].as_array().ok_or_else(corrupt)?.iter();
        let mut next_verified = || {
            let part = next()?;
            (parts.next()?["digest"] == hex(&part.digest).as_str()).then_some(part)
        };
        let mut domains = Vec::new();
        for _ in 0..manifest["domains"].as_u64().ok_or_else(corrupt)? {
            let description = next_verified()
                .and_then(|part| parse_json(&part))
                .ok_or_else(corrupt)?;
            domains.push(parse_domain(&description, &mut next_verified).ok_or_else(corrupt)?);
        }
        let users = match manifest["users"].as_array() {
            Some(users) => Some(
                users
                    .iter()
                    .map(parse_account)
                    .collect::<Option<_>>()
                    .ok_or_else(corrupt)?,
            ),
            None => None,
        };
        Ok(Self {
            captured_at: manifest["captured_at"].as_i64().ok_or_else(corrupt)?,
            users,
            domains,
        })
    }
}

fn parse_json(part: &Spool) -> Option<Value> {
    serde_json::from_reader(io::BufReader::new(part.reader())).ok()
}

fn parse_account(account: &Value) -> Option<Account> {
    Some(Account {
        user: account["user"].as_str()?.to_owned(),
        password: blake3::Hash::from_hex(account["password"].as_str()?).ok()?,
    })
}

fn parse_domain(
    description: &Value,
    part: &mut impl FnMut() -> Option<Spool>,
) -> Option<DomainBackup> {
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let mut resources = Vec::new();
    for resource in description["resources"].as_array()? {
        let mut versions = Vec::new();
        for version in resource["versions"].as_array()? {
            let archive = part()?;
            versions.push(Arc::new(ResourceVersion {
                number: version["version"].as_u64()?,
                // Upload identities are specific to a cluster.
                upload_identity: String::new(),
                contents: contents::read(&archive).ok()?,
                archive,
                created_at: version["created_at"].as_i64()?,
                created_by: text(&version["created_by"])?,
            }));
        }
        resources.push((text(&resource["resource"])?, versions));
    }
    Some(DomainBackup {
        name: text(&description["domain"])?,
        create: text(&description["create"])?,
        running: description["running"].as_bool()?,
        start_version: description["start_version"].as_u64()?,
        time_rate: description["time_rate"].as_f64(),
        models: description["models"]
            .as_array()?
            .iter()
            .map(text)
            .collect::<Option<_>>()?,
        resources,
    })
}
