//! TLS configuration, CA certificates and certificate errors (T-2).

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use nervix_engine::{Error, ErrorKind};
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::{self, CertificateError, ClientConfig, RootCertStore};

/// The only ALPN protocol offered.
pub(crate) const HTTP2: &[u8] = b"h2";

/// About thirty times the size of a full public CA bundle.
const MAX_CA_FILE_BYTES: u64 = 8 << 20;

/// CA certificates loaded from a file. Cheap to clone.
#[derive(Clone)]
pub(crate) struct CaCertificates {
    file: Arc<str>,
    config: Arc<ClientConfig>,
}

impl fmt::Debug for CaCertificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CaCertificates {{ {} }}", self.file)
    }
}

impl CaCertificates {
    /// Loads the certificates of a PEM file as the only trust roots, skipping other content. Fails
    /// with `InvalidArgument` if there are none or one is unusable.
    pub(crate) fn read(path: &Path) -> Result<Self, Error> {
        let file: Arc<str> = Arc::from(format!("\"{}\"", path.display()));
        let invalid = |reason: String| {
            let message = format!("the CA file {file} {reason}");
            Error::new(ErrorKind::InvalidArgument, message)
        };
        let mut pem = Vec::new();
        let read = File::open(path).and_then(|reader| {
            reader
                .take(MAX_CA_FILE_BYTES.saturating_add(1))
                .read_to_end(&mut pem)
        });
        if let Err(error) = read {
            return Err(invalid(format!("cannot be read: {error}")));
        }
        if u64::try_from(pem.len()).unwrap_or(u64::MAX) > MAX_CA_FILE_BYTES {
            return Err(invalid(format!("is longer than {MAX_CA_FILE_BYTES} bytes")));
        }
        let mut roots = RootCertStore::empty();
        for (number, certificate) in (1_u32..).zip(CertificateDer::pem_slice_iter(&pem)) {
            let certificate_error = |reason: String| {
                invalid(format!("cannot be used: its certificate {number} {reason}"))
            };
            let certificate =
                certificate.map_err(|error| certificate_error(format!("is not PEM: {error}")))?;
            roots
                .add(certificate)
                .map_err(|error| certificate_error(format!("is not a CA certificate: {error}")))?;
        }
        if roots.is_empty() {
            return Err(invalid(
                "contains no certificate: expected -----BEGIN CERTIFICATE-----".to_owned(),
            ));
        }
        let config = config(roots).map_err(&invalid)?;
        Ok(Self {
            file,
            config: Arc::new(config),
        })
    }
}

/// Returns the TLS configuration. System certificates, which `SSL_CERT_FILE` and `SSL_CERT_DIR`
/// override, are reloaded for each connection because they can change at run time.
pub(crate) async fn client_config(
    ca_certificates: Option<&CaCertificates>,
) -> Result<Arc<ClientConfig>, String> {
    if let Some(ca_certificates) = ca_certificates {
        return Ok(Arc::clone(&ca_certificates.config));
    }
    let read = tokio::task::spawn_blocking(system).await;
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

/// Describes a handshake failure and how to fix it.
pub(crate) fn describe(error: &std::io::Error, ca_certificates: Option<&CaCertificates>) -> String {
    use rustls::Error as Tls;
    let cause = error.get_ref().and_then(|inner| inner.downcast_ref());
    let text = match cause {
        Some(Tls::InvalidCertificate(reason)) => match reason {
            CertificateError::UnknownIssuer => match ca_certificates {
                Some(CaCertificates { file, .. }) => {
                    format!("the server's certificate has no trusted issuer in the CA file {file}")
                }
                None => "the server's certificate has no issuer that the system trusts: \
                         connect with the CA file of its issuer"
                    .to_owned(),
            },
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                format!("the server's certificate is for another name: {reason}")
            }
            reason => format!("the server's certificate is not valid: {reason}"),
        },
        Some(Tls::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => {
            "the server does not speak TLS: check the port, or use http://".to_owned()
        }
        Some(Tls::AlertReceived(rustls::AlertDescription::NoApplicationProtocol)) => {
            NO_HTTP2.to_owned()
        }
        _ => error.to_string(),
    };
    format!("TLS failed: {text}")
}

pub(crate) const NO_HTTP2: &str =
    "the server did not agree to speak HTTP/2: check that the port is a session port";
