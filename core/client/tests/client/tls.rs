//! TLS sessions. Only one test may set the CA environment variables, which are process-wide.

use std::io::{PipeReader, Write};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use crate::server::{Behaviour, Server};
use nervix_client::{Cancel, Options, Session, Waker};
use nervix_engine::{Disposition, Error, ErrorKind, Origin};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::ServerConfig;

fn authority() -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::new([]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// A server for the name localhost.
fn start(authority: &CertifiedIssuer<'_, KeyPair>, protocols: &[&[u8]]) -> Server {
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    let certificate = params.signed_by(&key, authority).unwrap();
    let mut config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(
            vec![certificate.der().clone()],
            PrivateKeyDer::Pkcs8(key.serialize_der().into()),
        )
        .unwrap();
    config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
    Server::start_with(vec![Behaviour::Lead], Some(Arc::new(config)))
}

fn refusal(origin: &Origin) -> String {
    let error = Session::connect(origin, None, None, &Options::default(), None).unwrap_err();
    assert_eq!(error.kind, ErrorKind::Connect);
    error.message
}

// rule: T-2
#[test]
fn certificate_name_and_issuer_are_verified() {
    let (known, unknown) = (authority(), authority());
    let file = std::env::temp_dir().join(format!("nervix-client-tls-{}.pem", std::process::id()));
    std::fs::write(&file, known.pem()).unwrap();
    std::env::set_var("SSL_CERT_FILE", &file);
    std::env::remove_var("SSL_CERT_DIR");

    let server = start(&known, &[b"h2"]);
    let session = Session::connect(&server.origin, None, None, &Options::default(), None).unwrap();
    let request = server.opened();
    assert_eq!(request.uri().scheme_str(), Some("https"));
    assert_eq!(
        request.uri().authority().unwrap().as_str(),
        server.origin.authority()
    );
    let execution = session
        .prepare("SHOW X;", Default::default(), None)
        .unwrap();
    assert_eq!(
        session.execute(&execution, None).unwrap().disposition,
        Disposition::Completed
    );

    let by_address = Origin {
        host: "127.0.0.1".to_owned(),
        ..server.origin.clone()
    };
    assert!(refusal(&by_address).contains("TLS failed"));
    assert!(refusal(&start(&unknown, &[b"h2"]).origin).contains("TLS failed"));
    assert!(refusal(&start(&known, &[]).origin).contains("HTTP/2"));
    std::env::set_var("SSL_CERT_FILE", file.with_extension("none"));
    let message = refusal(&server.origin);
    assert!(message.contains("SSL_CERT_FILE"), "{message}");
    std::fs::remove_file(&file).unwrap();
}

// rule: T-8
#[test]
fn stalled_ca_file_does_not_block_caller() {
    let authority = authority();
    let server = start(&authority, &[b"h2"]);
    let (reader, _silent) = std::io::pipe().unwrap();
    let error = connect(&server, &reader, &Cancel::with_deadline(SHORT_WAIT)).unwrap_err();
    assert_eq!(error.kind, ErrorKind::Deadline);

    // A resumed call must not reread the file.
    let (reader, mut writer) = std::io::pipe().unwrap();
    let waker = Waker::new();
    let cancel = Cancel::with_waker(&waker, 1);
    let error = connect(&server, &reader, &cancel).unwrap_err();
    assert_eq!(error.kind, ErrorKind::Pending);
    writer.write_all(authority.pem().as_bytes()).unwrap();
    drop(writer);
    while let Err(error) = connect(&server, &reader, &cancel) {
        assert_eq!(error.kind, ErrorKind::Pending, "{error}");
        assert_eq!(waker.take(1, Duration::from_secs(60)), [1]);
    }
}

const SHORT_WAIT: Duration = Duration::from_millis(20);

fn connect(server: &Server, ca_file: &PipeReader, cancel: &Cancel) -> Result<Session, Error> {
    let options = Options {
        ca_file: Some(format!("/dev/fd/{}", ca_file.as_raw_fd()).into()),
        ..Options::default()
    };
    Session::connect(&server.origin, None, None, &options, Some(cancel))
}
