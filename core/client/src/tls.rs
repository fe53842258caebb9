//! TLS configuration, CA certificates and certificate errors (T-2).

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nervix_engine::{single_line, Error, ErrorKind};
use tokio::time::timeout;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::{self, CertificateError, ClientConfig, RootCertStore};

use crate::locks::lock;
use crate::transport::{look_up, Warn};

/// The only ALPN protocol offered.
pub(crate) const HTTP2: &[u8] = b"h2";

/// About thirty times the size of a full public CA bundle.
const MAX_CA_FILE_BYTES: u64 = 8 << 20;

/// How long a connection waits for a CA file that it has read before, as on a stalled mount.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(3);

/// A PEM file with the only trust roots. Each connection reads it, so that a CA can be rotated.
#[derive(Debug)]
pub(crate) struct CaFile {
    /// Absolute, but with its links, because a rotation often replaces a link's target.
    path: PathBuf,
    /// A pipe can be read only once.
    is_regular: bool,
    last_good: Mutex<Arc<ClientConfig>>,
    /// The problem that was logged since the last good read.
    logged: Mutex<Option<String>>,
}

impl CaFile {
    /// Reads the file for the first time. Fails with `InvalidArgument` if it cannot be used.
    pub(crate) async fn open(path: PathBuf) -> Result<Self, Error> {
        let name = mention(&path);
        let opened = look_up(move || {
            let path = std::path::absolute(path).map_err(read_error)?;
            Ok::<_, String>(Self {
                is_regular: path.is_file(),
                last_good: Mutex::new(Arc::new(read(&path)?)),
                logged: Mutex::default(),
                path,
            })
        });
        let error = |kind, reason| Error::new(kind, format!("{name} {reason}"));
        opened
            .await
            .map_err(|cause| error(ErrorKind::Connect, read_error(cause)))?
            .map_err(|reason| error(ErrorKind::InvalidArgument, reason))
    }

    /// Returns a configuration with the file's certificates, or else with its last good ones.
    pub(crate) async fn reload(&self, warn: &Warn) -> Arc<ClientConfig> {
        if self.is_regular {
            let problem = match self.read_again().await {
                Ok(config) => {
                    *lock(&self.last_good) = Arc::new(config);
                    None
                }
                Err(reason) => Some(reason),
            };
            let logged = std::mem::replace(&mut *lock(&self.logged), problem.clone());
            if let Some(reason) = problem.filter(|reason| Some(reason) != logged.as_ref()) {
                let name = mention(&self.path);
                warn(format!("{name} {reason}. Using its last good certificates"));
            }
        }
        Arc::clone(&lock(&self.last_good))
    }

    async fn read_again(&self) -> Result<ClientConfig, String> {
        let path = self.path.clone();
        let reading = look_up(move || {
            if !path.metadata().map_err(read_error)?.is_file() {
                return Err("is no longer a regular file".to_owned());
            }
            read(&path)
        });
        let read = timeout(RELOAD_TIMEOUT, reading).await;
        read.map_err(read_error)?.map_err(read_error)?
    }
}

fn mention(path: &Path) -> String {
    single_line(&format!("the CA file \"{}\"", path.display()))
}

fn read_error(error: impl fmt::Display) -> String {
    format!("cannot be read: {error}")
}

/// Loads the certificates of a PEM file, skipping other content. Fails if there are none or one is
/// unusable.
fn read(path: &Path) -> Result<ClientConfig, String> {
    let mut pem = Vec::new();
    File::open(path)
        .and_then(|file| {
            file.take(MAX_CA_FILE_BYTES.saturating_add(1))
                .read_to_end(&mut pem)
        })
        .map_err(read_error)?;
    if u64::try_from(pem.len()).unwrap_or(u64::MAX) > MAX_CA_FILE_BYTES {
        return Err(format!("is longer than {MAX_CA_FILE_BYTES} bytes"));
    }
    let mut roots = RootCertStore::empty();
    for (number, certificate) in (1_u32..).zip(CertificateDer::pem_slice_iter(&pem)) {
        let unusable = |reason| format!("cannot be used: its certificate {number} {reason}");
        let certificate = certificate.map_err(|_| unusable("is incomplete or is not PEM"))?;
        roots
            .add(certificate)
            .map_err(|_| unusable("is not a valid X.509 certificate"))?;
    }
    if roots.is_empty() {
        return Err("contains no certificate: expected -----BEGIN CERTIFICATE-----".to_owned());
    }
    config(roots)
}

/// Returns a configuration with the system's certificates, which `SSL_CERT_FILE` and `SSL_CERT_DIR`
/// override. They can change at run time too.
pub(crate) async fn system_config() -> Result<Arc<ClientConfig>, String> {
    let read = look_up(system).await;
    read.map_err(|error| format!("TLS could not be set up: {error}"))?
        .map(Arc::new)
}

fn system() -> Result<ClientConfig, String> {
    let loaded = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    let (usable, _) = roots.add_parsable_certificates(loaded.certs);
    if usable == 0 {
        let reason = loaded
            .errors
            .first()
            .map(|error| format!(" ({error})"))
            .unwrap_or_default();
        return Err(format!(
            "the system has no usable CA certificates{reason}: pass a CA file or set SSL_CERT_FILE"
        ));
    }
    config(roots)
}

fn config(roots: RootCertStore) -> Result<ClientConfig, String> {
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| format!("TLS could not be set up: {error}"))?;
    let mut config = config.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![HTTP2.to_vec()];
    Ok(config)
}

/// Replaces the text of a TLS error after the handshake. Other errors are returned unchanged.
pub(crate) fn reword(error: io::Error) -> io::Error {
    let text = match error.get_ref() {
        Some(inner) if inner.is::<rustls::Error>() => describe(&error, None),
        // A missing close_notify. HTTP/2 detects truncation itself.
        _ if error.kind() == io::ErrorKind::UnexpectedEof => "the connection was closed".to_owned(),
        _ => return error,
    };
    io::Error::new(error.kind(), text)
}

/// Describes a TLS failure and how to fix it.
pub(crate) fn describe(error: &io::Error, ca_file: Option<&CaFile>) -> String {
    use rustls::Error as Tls;
    let cause = error.get_ref().and_then(|inner| inner.downcast_ref());
    let text = match cause {
        Some(Tls::InvalidCertificate(reason)) => {
            let problem = describe_certificate(reason, ca_file);
            format!("the server's certificate {problem}")
        }
        Some(Tls::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => {
            "the server does not speak TLS: check the port, or use http://".to_owned()
        }
        Some(Tls::AlertReceived(rustls::AlertDescription::NoApplicationProtocol)) => {
            NO_HTTP2.to_owned()
        }
        Some(Tls::AlertReceived(rustls::AlertDescription::CertificateRequired)) => {
            "the server requires a client certificate, which is not supported".to_owned()
        }
        Some(Tls::AlertReceived(alert)) => format!("the server refused: {}", in_words(alert)),
        Some(Tls::PeerIncompatible(why)) => {
            format!("the server is incompatible: {}", in_words(why))
        }
        Some(other) => in_words(other),
        None => error.to_string(),
    };
    format!("TLS failed: {text}")
}

fn describe_certificate(reason: &CertificateError, ca_file: Option<&CaFile>) -> String {
    match reason {
        // A bad signature is that of another CA with the same name.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => match ca_file {
            Some(file) => format!("has no trusted issuer in {}", mention(&file.path)),
            None => "has no issuer that the system trusts: connect with the CA file of its issuer"
                .to_owned(),
        },
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
            "names no host: issue one with a subjectAltName".to_owned()
        }
        CertificateError::NotValidForNameContext { presented, .. } => {
            // Each name has the form `DnsName("a")` or `IpAddress(::1)`.
            let names = presented.iter().map(|name| {
                let (_, value) = name.split_once('(').unwrap_or(("", name));
                value.trim_matches(['"', ')'])
            });
            let names = single_line(&names.collect::<Vec<_>>().join(", "));
            format!("is for another name: it is only valid for {names}")
        }
        CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. } => {
            format!("is not valid: {reason}")
        }
        CertificateError::Other(other) => match other.0.downcast_ref() {
            Some(webpki::Error::CaUsedAsEndEntity) => "is a CA certificate: issue one with \
                basicConstraints=CA:FALSE, also if it is self-signed"
                .to_owned(),
            _ => format!("is not valid: {}", in_words(&other.0)),
        },
        reason => format!("is not valid: {}", in_words(reason)),
    }
}

/// Spells the name of a variant, such as `BadEncoding`, as words. rustls has no other text for most
/// of its errors.
fn in_words(variant: &impl fmt::Debug) -> String {
    let mut words = String::new();
    let mut previous = ' ';
    let text = format!("{variant:?}");
    for letter in text.chars().take_while(char::is_ascii_alphanumeric) {
        if letter.is_uppercase() && previous.is_lowercase() {
            words.push(' ');
        }
        words.push(letter.to_ascii_lowercase());
        previous = letter;
    }
    words.trim_end_matches(" context").to_owned()
}

pub(crate) const NO_HTTP2: &str =
    "the server did not agree to speak HTTP/2: check that the port is a session port";
