//! The control endpoint: JSON over HTTP, with one path per action. See `docs/contributing/faults.md`.
//!
//! Each action parses its whole body before it acts, so an invalid request has no effect.

mod archives;
mod body;
mod clocks;
mod endpoints;
mod frames;
mod graph;
mod metrics;
mod nodes;
mod requests;
mod rules;
mod sessions;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::{json, Value};
use tokio::net::TcpListener;

use self::body::Body;
use crate::cluster::Cluster;
use crate::server::Server;

/// The delay after a failed accept, which usually means that file descriptors ran out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);
const MAX_BODY_BYTES: usize = 256 * 1024 * 1024;

pub(crate) struct Control {
    /// Listeners that are bound but not served yet.
    pub idle_listeners: parking_lot::Mutex<Vec<crate::server::BoundPort>>,
    pub cluster: Arc<Cluster>,
    pub server: Arc<Server>,
    /// The digest of the secret first segment of every path. Digests compare in constant time.
    pub token: blake3::Hash,
}

/// Returns a secret that keeps other local users and web pages away from the endpoint.
pub(crate) fn new_token() -> std::result::Result<String, String> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| format!("no randomness is available: {error}"))?;
    Ok(hex::encode(bytes))
}

/// Serves the endpoint until the process ends.
pub(crate) async fn serve(control: Arc<Control>, listener: TcpListener) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let _ = stream.set_nodelay(true);
        let control = control.clone();
        tokio::spawn(async move {
            let service = service_fn(move |request| {
                let control = control.clone();
                async move { Ok::<_, Infallible>(control.handle(request).await) }
            });
            // Ignore clients that disconnect mid-request.
            let _ = hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service)
                .await;
        });
    }
}

fn respond(status: StatusCode, body: &Value) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body.to_string())));
    *response.status_mut() = status;
    response.headers_mut().insert(
        "content-type",
        http::HeaderValue::from_static("application/json"),
    );
    response
}

enum ControlError {
    /// The request body is invalid.
    BadRequest(String),
    /// A wait timed out.
    TimedOut(Value),
    /// The statement is outside the subset of Plexus that the node runs.
    Unsupported {
        message: String,
        feature: String,
    },
    NoSuchAction,
}

impl From<String> for ControlError {
    fn from(message: String) -> Self {
        Self::BadRequest(message)
    }
}

type Result<T> = std::result::Result<T, ControlError>;

fn bad_request<T>(message: impl Into<String>) -> Result<T> {
    Err(ControlError::BadRequest(message.into()))
}

impl Control {
    async fn handle(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        let path = request.uri().path().trim_start_matches('/');
        let (token, path) = path.split_once('/').unwrap_or_default();
        if blake3::hash(token.as_bytes()) != self.token {
            let error = "the path must begin with the token that the node printed";
            return respond(StatusCode::FORBIDDEN, &json!({ "error": error }));
        }
        let path = path.to_owned();
        let result = match (request.method().clone(), path.as_str()) {
            (Method::GET, "health") => Ok(self.health()),
            (Method::GET, "counts") => Ok(self.cluster.counts.report(None)),
            (Method::GET, "batches") => Ok(json!({ "batches": self.cluster.counts.batches() })),
            (Method::GET, "publish") => self.relay_fields(request.uri().query()),
            (Method::GET, "journal") => self.report_trace(request.uri().query()),
            (Method::GET, "transactions") => {
                Ok(json!({ "transactions": self.cluster.transactions() }))
            }
            (Method::POST, _) => self.post(&path, request).await,
            _ => Err(ControlError::NoSuchAction),
        };
        match result {
            Ok(body) => respond(StatusCode::OK, &body),
            Err(ControlError::BadRequest(message)) => {
                respond(StatusCode::BAD_REQUEST, &json!({ "error": message }))
            }
            Err(ControlError::TimedOut(counts)) => respond(
                StatusCode::REQUEST_TIMEOUT,
                &json!({ "error": "the wait timed out", "counts": counts }),
            ),
            Err(ControlError::Unsupported { message, feature }) => {
                let body = json!({ "error": message, "unsupported": feature });
                respond(StatusCode::NOT_IMPLEMENTED, &body)
            }
            Err(ControlError::NoSuchAction) => respond(
                StatusCode::NOT_FOUND,
                &json!({ "error": format!("there is no action `{path}` for this HTTP method") }),
            ),
        }
    }

    async fn post(&self, path: &str, request: Request<Incoming>) -> Result<Value> {
        let query = request.uri().query().unwrap_or_default().to_owned();
        let body = Limited::new(request.into_body(), MAX_BODY_BYTES)
            .collect()
            .await
            .map_err(|error| format!("the body cannot be read: {error}"))?
            .to_bytes();
        if path == "publish" {
            return self.publish(&query, &body).await;
        }
        let body = Body::from_json(&body)?;
        match path {
            "execute" => self.execute(body),
            "check_subscription" => self.check_subscription(body),
            "remove_domain" => self.remove_domain(body),
            "expire" => self.expire(body),
            "transaction" => self.change_transaction(body),
            "counts" => self.report_counts(body),
            "wait" => self.wait(body).await,
            "node" => self.set_node_state(body).await,
            "accept" => self.set_accept_mode(body).await,
            "serve" => self.serve(body),
            "silence" => self.silence(body),
            "leader" => self.move_leader(body),
            "holder" => self.move_backups(body),
            "limits" => self.set_limits(body),
            "cut" => self.cut(body),
            "end" => self.end_sessions(body),
            "auth" => self.fail_authentication(body),
            "opening" => self.corrupt_limits(body),
            "delay" => self.delay(body),
            "release" => self.release(body),
            "clear" => self.clear(body),
            "drop_reply" => self.drop_reply(body),
            "wrong_reference" => self.override_reference(body),
            "reject" => self.reject(body),
            "refuse_subscribe" => self.refuse_subscribe(body),
            "disposition" => self.override_disposition(body),
            "call" => self.arm_call_fault(body),
            "parts" => self.split_reply(body),
            "corrupt" => self.corrupt(body),
            "inject" => self.inject(body),
            "flood_frames" => self.flood_frames(body),
            "flood_end" => self.end_flood(body),
            "notice" => self.send_notice(body),
            "clock" => self.set_clock(body),
            "clock_installed" => self.set_clock_installed(body),
            "clock_frame" => self.send_clock_frame(body),
            "end_producer" => self.end_producer(body),
            "end_consumer" => self.end_consumer(body),
            "answer" => self.override_reply(body),
            "describe_otherwise" => self.override_description(body),
            "producer_frame" => self.send_producer_frame(body),
            "ack_timeout" => self.time_out_batches(body),
            "suspend" => self.set_suspended(body, true),
            "resume" => self.set_suspended(body, false),
            _ => Err(ControlError::NoSuchAction),
        }
    }
}

/// A parameter of a URL's query, percent-decoded.
fn parameter(query: &str, name: &str) -> Result<String> {
    let (_, value) = form_urlencoded::parse(query.as_bytes())
        .find(|(key, _)| key == name)
        .ok_or_else(|| format!("the query needs `{name}`"))?;
    Ok(value.into_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::faults::corrupt::{BadParts, Corruption};
    use crate::faults::CallChange;
    use crate::transport::limits::LimitsDefect;

    #[test]
    fn parameters_are_percent_decoded() {
        let read = |query: &str| parameter(query, "relay").ok();
        assert_eq!(read("domain=d&relay=a%20b+c"), Some("a b c".to_owned()));
        assert_eq!(read("domain=d"), None);
        // Malformed escapes cannot decode to a valid name.
        assert_eq!(read("relay=%zz").unwrap(), "%zz");
        assert_eq!(read("relay=%ff").unwrap(), "\u{fffd}");
    }

    #[test]
    fn every_defect_is_documented() {
        let documentation = include_str!("../../../../docs/contributing/faults.md");
        let corruptions = Corruption::ALL.iter().map(|(name, _)| *name);
        let parts = BadParts::ALL.iter().map(|(name, _)| *name);
        let limits_defects = LimitsDefect::ALL.iter().map(|(name, _)| *name);
        for name in corruptions.chain(parts).chain(limits_defects) {
            assert!(documentation.contains(&format!("`{name}`")), "{name}");
        }
        for change in CallChange::FOR_REPLIES
            .iter()
            .chain(CallChange::FOR_DOWNLOADS)
        {
            assert!(
                documentation.contains(&format!("`{change:?}`")),
                "{change:?}"
            );
        }
    }
}
