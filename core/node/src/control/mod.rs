//! The control endpoint: JSON over HTTP, with one path per action. See the crate's README.

mod calls;
mod endpoints;
mod versions;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use nervix_wire::types::{
    CommandCompleted, CommandDisposition, DomainClockTicked, ExecutionReferenceConflict,
    ExecutionReferenceConflictKind, Fingerprint, LeaderEndpoints, LeaderRedirect, OutcomeUnknown,
    PreviewStale, ProtocolViolated, RequestRejection, SessionEndReason, TransactionDetached,
    TransactionPreviewIdentity, TransactionTakenOver, UnknownOutcomeCause,
};
use nervix_wire::Dialect;
use serde::de::DeserializeOwned;
use serde::Deserialize;
use serde_json::{json, Map, Value};
use tokio::net::TcpListener;

use crate::cluster::{Cluster, Rows};
use crate::config::{self, duration_nanos};
use crate::faults::corrupt::{BadParts, Corruption};
use crate::faults::metrics::{Condition, Direction};
use crate::faults::{
    Answer, CallFailure, Cut, Delay, FrameFault, LeaderMove, Rejection, Rule, Scope, Split, When,
};
use crate::graph::Disposition;
use crate::server::{Listening, Server};
use crate::transport::frame_names;
use crate::transport::outbox::{Finish, Flood, OutFrame};

/// The delay after a failed accept, which usually means that file descriptors ran out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);
const BODY_LIMIT: usize = 256 * 1024 * 1024;
const DEFAULT_WAIT_MILLIS: u64 = 10_000;
const MAX_WAIT_MILLIS: u64 = 600_000;

pub struct Control {
    /// Listeners that are bound but not served yet.
    pub held: parking_lot::Mutex<Vec<crate::server::Bound>>,
    pub cluster: Arc<Cluster>,
    pub server: Arc<Server>,
}

/// Serves the endpoint until the process ends.
pub async fn serve(control: Arc<Control>, listener: TcpListener) {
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
                async move { Ok::<_, Infallible>(control.answer(request).await) }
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
    Unsupported(String),
    NoSuchAction,
}

impl From<String> for ControlError {
    fn from(message: String) -> Self {
        Self::BadRequest(message)
    }
}

type ActionResult = Result<Value, ControlError>;

/// A deferred action. It runs after the whole body is validated, so a bad body has no effect.
type Action<'a> = Box<dyn FnOnce() -> ActionResult + Send + 'a>;

type ParsedAction<'a> = Result<Action<'a>, ControlError>;

fn deferred<'a>(run: impl FnOnce() -> ActionResult + Send + 'a) -> ParsedAction<'a> {
    Ok(Box::new(run))
}

/// Wraps an infallible action that returns no data.
fn infallible<'a>(run: impl FnOnce() + Send + 'a) -> ParsedAction<'a> {
    deferred(move || {
        run();
        Ok(json!({}))
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PublishBody {
    domain: String,
    relay: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FloodBody {
    domain: String,
    relay: String,
    times: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ExecuteBody {
    statement: String,
    domain: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RemoveDomainBody {
    domain: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ExpireBody {
    reference: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CountsBody {
    references: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TransactionBody {
    id: Option<String>,
    action: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClockBody {
    frozen: Option<bool>,
    advance: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SilenceBody {
    silent: Option<bool>,
    node: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeBody {
    node: String,
    state: String,
    protocol: Option<String>,
}

impl Control {
    async fn answer(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        let path = request.uri().path().trim_start_matches('/').to_owned();
        let done = match (request.method().clone(), path.as_str()) {
            (Method::GET, "health") => Ok(self.health()),
            (Method::GET, "counts") => Ok(self.cluster.counts.report(None)),
            (Method::GET, "batches") => Ok(json!({ "batches": self.cluster.counts.batches() })),
            (Method::GET, "publish") => self.relay_fields(request.uri().query()),
            (Method::GET, "journal") => {
                journal_since(request.uri().query()).map(|since| self.cluster.journal.report(since))
            }
            (Method::GET, "transactions") => {
                Ok(json!({ "transactions": self.cluster.transactions() }))
            }
            (Method::POST, _) => self.post(&path, request).await,
            _ => Err(ControlError::NoSuchAction),
        };
        match done {
            Ok(body) => respond(StatusCode::OK, &body),
            Err(ControlError::BadRequest(message)) => {
                respond(StatusCode::BAD_REQUEST, &json!({ "error": message }))
            }
            Err(ControlError::TimedOut(counts)) => respond(
                StatusCode::REQUEST_TIMEOUT,
                &json!({ "error": "the wait timed out", "counts": counts }),
            ),
            Err(ControlError::Unsupported(message)) => {
                respond(StatusCode::NOT_IMPLEMENTED, &json!({ "error": message }))
            }
            Err(ControlError::NoSuchAction) => respond(
                StatusCode::NOT_FOUND,
                &json!({ "error": format!("there is no action `{path}` for this HTTP method") }),
            ),
        }
    }

    fn health(&self) -> Value {
        let nodes: Vec<Value> = self
            .cluster
            .nodes()
            .into_iter()
            .map(|(name, uri, running)| json!({ "name": name, "uri": uri, "running": running }))
            .collect();
        let domains = self.cluster.domains().into_iter().map(|it| it.domain);
        json!({
            "serving": true,
            "nodes": nodes,
            "leader": self.cluster.leader(),
            "domains": domains.collect::<Vec<_>>(),
        })
    }

    fn relay_fields(&self, query: Option<&str>) -> ActionResult {
        let query = query.unwrap_or_default();
        let (domain, relay) = (parameter(query, "domain")?, parameter(query, "relay")?);
        let fields = self.cluster.relay_fields(&domain, &relay)?;
        Ok(json!({ "fields": fields }))
    }

    async fn post(&self, path: &str, request: Request<Incoming>) -> ActionResult {
        let raw = request
            .headers()
            .get("content-type")
            .is_some_and(|kind| kind.as_bytes().starts_with(b"application/vnd.apache.arrow"));
        let query = request.uri().query().unwrap_or_default().to_owned();
        let body = Limited::new(request.into_body(), BODY_LIMIT)
            .collect()
            .await
            .map_err(|error| format!("the body cannot be read: {error}"))?
            .to_bytes();
        if path == "publish" && raw {
            let (domain, relay) = (parameter(&query, "domain")?, parameter(&query, "relay")?);
            let rows = self
                .cluster
                .publish(&domain, &relay, Rows::Ipc(&body))
                .await?;
            return Ok(json!({ "rows": rows }));
        }
        let body = if body.is_empty() {
            Value::Object(Map::new())
        } else {
            serde_json::from_slice(&body)
                .map_err(|error| format!("the body is not JSON: {error}"))?
        };
        let Value::Object(body) = body else {
            return Err(ControlError::BadRequest(
                "the body is not a JSON object".to_owned(),
            ));
        };
        let mut fields = Fields(body);
        match path {
            "publish" => self.publish(fields).await,
            "flood" => self.flood(fields).await,
            "wait" => self.wait(fields).await,
            "node" => self.node(fields).await,
            "accept" => self.accept(fields).await,
            _ => {
                let action = self.read(path, &mut fields)?;
                fields.end()?;
                action()
            }
        }
    }

    fn read(&self, path: &str, fields: &mut Fields) -> ParsedAction<'_> {
        match path {
            "counts" => self.counts(fields),
            "silence" => self.silence(fields),
            "serve" => infallible(|| self.serve_held()),
            "execute" => self.execute(fields),
            "remove_domain" => self.remove_domain(fields),
            "cut" => self.cut(fields),
            "call" => self.call(fields),
            "end" => self.end(fields),
            "leader" => self.leader(fields),
            "delay" => self.delay(fields),
            "release" => infallible(|| self.cluster.faults.release()),
            "clear" => infallible(|| {
                self.cluster.forget_answers();
                self.cluster.faults.clear();
            }),
            "drop_reply" => {
                let kind = self.request_kind(fields)?;
                let rule = self.rule(fields, Some(kind), ())?;
                infallible(move || self.cluster.faults.arm_drop(rule))
            }
            "parts" => self.parts(fields),
            "inject" => self.inject(fields),
            "flood_frames" => self.flood_frames(fields),
            "flood_end" => {
                let session = fields.required("session")?;
                deferred(move || match self.cluster.flood(session, None)? {
                    Some(sent) => Ok(sent_counts(&sent)),
                    None => Err(ControlError::BadRequest(format!(
                        "session {session} is not flooded"
                    ))),
                })
            }
            "corrupt" => self.corrupt(fields),
            "wrong_reference" => {
                let reference = fields
                    .optional::<String>("reference")?
                    .unwrap_or_else(|| "another-reference".to_owned());
                let rule = self.rule(fields, None, reference)?;
                infallible(move || self.cluster.faults.arm_wrong_reference(rule))
            }
            "reject" => self.reject(fields),
            "refuse_subscribe" => self.refuse_subscribe(fields),
            "disposition" => self.disposition(fields),
            "expire" => self.expire(fields),
            "transaction" => {
                let TransactionBody { id, action } = fields.parse()?;
                deferred(move || {
                    let id = self.cluster.with_transaction(id, &action)?;
                    Ok(json!({ "id": id }))
                })
            }
            "auth" => self.auth(fields),
            "holder" => {
                let node = self.node_named(&fields.required::<String>("node")?)?;
                deferred(move || Ok(json!({ "archives": self.cluster.move_backups(node) })))
            }
            "limits" => self.limits(fields),
            "opening" => self.opening(fields),
            "clock" => self.clock(fields),
            "notice" => self.notice(fields),
            "suspend" => self.suspend(fields, true),
            "resume" => self.suspend(fields, false),
            "end_producer" => self.end_producer(fields),
            "end_consumer" => self.end_consumer(fields),
            "answer" => self.answer_with(fields),
            "describe_otherwise" => self.describe_otherwise(fields),
            "clock_installed" => self.clock_installed(fields),
            "clock_frame" => self.clock_frame(fields),
            "producer_frame" => self.producer_frame(fields),
            _ => Err(ControlError::NoSuchAction),
        }
    }

    // ---- rows and statements

    async fn publish(&self, mut fields: Fields) -> ActionResult {
        let rows = fields.needed("rows");
        let PublishBody { domain, relay } = fields.parse()?;
        let rows = rows?;
        let rows = self
            .cluster
            .publish(&domain, &relay, Rows::Json(&rows))
            .await?;
        Ok(json!({ "rows": rows }))
    }

    async fn flood(&self, mut fields: Fields) -> ActionResult {
        let rows = fields.needed("rows");
        let FloodBody {
            domain,
            relay,
            times,
        } = fields.parse()?;
        let rows = rows?;
        let mut published = 0_u64;
        for _ in 0..times {
            let rows = self
                .cluster
                .publish(&domain, &relay, Rows::Json(&rows))
                .await?;
            published = published.saturating_add(rows);
        }
        Ok(json!({ "rows": published }))
    }

    fn execute(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let ExecuteBody { statement, domain } = fields.parse()?;
        deferred(move || {
            let result = self.cluster.run_statement(domain.as_deref(), &statement);
            match result.disposition {
                Disposition::Completed { already_existed } => {
                    Ok(json!({ "message": result.message, "already_existed": already_existed }))
                }
                Disposition::Failed => {
                    let details = result.diagnostics.iter().map(|each| each.message.as_str());
                    let mut parts = vec!["the statement failed", &result.message];
                    parts.extend(details.filter(|detail| *detail != result.message));
                    let message = parts.join(": ");
                    if message.contains("loopback node does not support") {
                        Err(ControlError::Unsupported(message))
                    } else {
                        Err(ControlError::BadRequest(message))
                    }
                }
            }
        })
    }

    fn remove_domain(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let RemoveDomainBody { domain } = fields.parse()?;
        deferred(move || {
            let result = self.cluster.remove_domain(&domain);
            match result.disposition {
                Disposition::Completed { .. } => Ok(json!({})),
                Disposition::Failed => Err(ControlError::BadRequest(result.message)),
            }
        })
    }

    // ---- ending sessions

    fn cut(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let finish = finish(fields)?;
        let Some(direction) = direction(fields)? else {
            let scope = self.scope(fields, None)?;
            return deferred(move || {
                let sessions = self.cluster.finish(&scope, None, &finish);
                Ok(json!({ "sessions": sessions }))
            });
        };
        let when = when(fields, "when")?.unwrap_or(When::After);
        let kind = frame_kind(fields, direction)?;
        let rule = self.rule(
            fields,
            kind,
            Cut {
                direction,
                when,
                finish,
            },
        )?;
        infallible(move || self.cluster.faults.arm_cut(rule))
    }

    fn end(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let reason = match fields.required::<String>("reason")?.as_str() {
            "ServerShuttingDown" => SessionEndReason::ServerShuttingDown,
            "ProtocolViolated" => SessionEndReason::ProtocolViolated(ProtocolViolated {
                message: fields
                    .optional::<String>("message")?
                    .unwrap_or_else(|| "the client broke the protocol".to_owned()),
            }),
            "LeaderRedirect" => SessionEndReason::LeaderRedirect(self.redirect(fields)?),
            other => {
                return Err(ControlError::BadRequest(format!(
                "`reason` is ServerShuttingDown, ProtocolViolated or LeaderRedirect, not `{other}`"
            )))
            }
        };
        let scope = self.scope(fields, None)?;
        let finish = Finish::Status {
            code: status_code(fields.optional("code")?.unwrap_or(0))?,
            message: String::new(),
        };
        deferred(move || {
            let sessions = self.cluster.finish(&scope, Some(reason), &finish);
            Ok(json!({ "sessions": sessions }))
        })
    }

    // ---- nodes

    async fn node(&self, mut fields: Fields) -> ActionResult {
        let NodeBody {
            node,
            state,
            protocol,
        } = fields.parse()?;
        let node = self.node_named(&node)?;
        let protocol = protocol.as_deref().map(config::protocol).transpose()?;
        if protocol.is_some() && state != "running" {
            return Err(ControlError::BadRequest(
                "`protocol` can only be set when a node starts".to_owned(),
            ));
        }
        match state.as_str() {
            "stopped" => {
                self.listen(node, Listening::Stopped).await?;
                self.cluster.set_running(node, false);
                self.server.close_connections(node).await;
            }
            "running" => {
                if let Some(protocol) = protocol {
                    self.cluster.set_dialect(node, Dialect::of(protocol));
                }
                self.listen(node, Listening::Serve).await?;
                self.cluster.set_running(node, true);
            }
            other => {
                return Err(ControlError::BadRequest(format!(
                    "`state` must be stopped or running, not `{other}`"
                )))
            }
        }
        Ok(self.health())
    }

    async fn accept(&self, mut fields: Fields) -> ActionResult {
        let listening = match fields.required::<String>("mode")?.as_str() {
            "accept" => Listening::Serve,
            "refuse" => Listening::Refuse,
            "stall" => Listening::Stall,
            other => {
                return Err(ControlError::BadRequest(format!(
                    "`mode` must be accept, refuse or stall, not `{other}`"
                )))
            }
        };
        let nodes = match fields.optional::<String>("node")? {
            Some(name) => {
                let node = self.node_named(&name)?;
                node..node + 1
            }
            None => 0..self.cluster.node_count(),
        };
        fields.end()?;
        for node in nodes {
            self.listen(node, listening).await?;
        }
        Ok(json!({}))
    }

    pub fn serve_held(&self) {
        for bound in self.held.lock().drain(..) {
            self.server.serve(bound);
        }
    }

    fn silence(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let SilenceBody { silent, node } = fields.parse()?;
        let silent = silent.unwrap_or(true);
        let node = node.map(|name| self.node_named(&name)).transpose()?;
        deferred(move || Ok(json!({ "connections": self.server.silence(node, silent) })))
    }

    async fn listen(&self, node: usize, listening: Listening) -> Result<(), ControlError> {
        let listened = self.server.set_listening(node, listening).await;
        listened.map_err(|error| {
            ControlError::BadRequest(format!("cannot change the node's listener: {error}"))
        })
    }

    fn leader(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let leader = match fields.needed("leader")? {
            Value::Null => None,
            Value::String(name) => Some(self.node_named(&name)?),
            _ => {
                return Err(ControlError::BadRequest(
                    "`leader` must be a node's name or null".to_owned(),
                ))
            }
        };
        if let Some(direction) = direction(fields)? {
            let when = when(fields, "when")?.unwrap_or(When::After);
            let kind = frame_kind(fields, direction)?;
            let effect = LeaderMove {
                direction,
                when,
                leader,
            };
            let rule = self.rule(fields, kind, effect)?;
            return infallible(move || self.cluster.faults.arm_leader_move(rule));
        }
        deferred(move || {
            self.cluster.set_leader(leader);
            Ok(json!({ "leader": self.cluster.leader() }))
        })
    }

    // ---- request faults

    fn delay(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let effect = Delay {
            when: when(fields, "when")?.unwrap_or(When::After),
            millis: fields.optional::<u64>("millis")?,
        };
        let kind = self.request_kind(fields)?;
        let rule = self.rule(fields, Some(kind), effect)?;
        infallible(move || self.cluster.faults.arm_delay(rule))
    }

    fn reject(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let name = fields.required::<String>("reason")?;
        let rejection = calls::parse_variant(RequestRejection::ALL, &name)
            .ok_or_else(|| format!("`{name}` is not a reason to reject a request"))?;
        let effect = Rejection {
            rejection,
            field: fields.optional::<String>("field")?,
            message: fields
                .optional::<String>("message")?
                .unwrap_or_else(|| format!("rejected as {name} by the control endpoint")),
        };
        let kind = self.request_kind(fields)?;
        let rule = self.rule(fields, Some(kind), effect)?;
        infallible(move || self.cluster.faults.arm_rejection(rule))
    }

    fn disposition(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let name = fields.required::<String>("disposition")?;
        let effect = Answer {
            disposition: self.command_disposition(&name, fields)?,
            message: fields.optional::<String>("message")?.unwrap_or(name),
            execute: fields.optional("execute")?.unwrap_or(false),
        };
        let rule = self.rule(fields, None, effect)?;
        infallible(move || self.cluster.faults.arm_answer(rule))
    }

    fn command_disposition(
        &self,
        name: &str,
        fields: &mut Fields,
    ) -> Result<CommandDisposition, ControlError> {
        Ok(match name {
            "CommandCompleted" => CommandDisposition::CommandCompleted(CommandCompleted {
                already_existed: fields.optional("already_existed")?.unwrap_or(false),
            }),
            "RequestFailed" => CommandDisposition::RequestFailed,
            "LeaderRedirect" => CommandDisposition::LeaderRedirect(self.redirect(fields)?),
            "TransactionDetached" => CommandDisposition::TransactionDetached(TransactionDetached {
                transaction_id: fields.required::<String>("transaction_id")?,
            }),
            "TransactionTakenOver" => {
                CommandDisposition::TransactionTakenOver(TransactionTakenOver {
                    transaction_id: fields.required::<String>("transaction_id")?,
                })
            }
            "OutcomeUnknown" => CommandDisposition::OutcomeUnknown(OutcomeUnknown {
                cause: match fields.optional::<String>("cause")?.as_deref() {
                    None | Some("LeadershipLost") => UnknownOutcomeCause::LeadershipLost,
                    Some("StillApplying") => UnknownOutcomeCause::StillApplying,
                    Some("NotYetAuthoritative") => UnknownOutcomeCause::NotYetAuthoritative,
                    Some(other) => {
                        return Err(ControlError::BadRequest(format!(
                            "`{other}` is not a cause of an unknown outcome"
                        )))
                    }
                },
            }),
            "ExecutionReferenceConflict" => {
                CommandDisposition::ExecutionReferenceConflict(ExecutionReferenceConflict {
                    conflict: match fields.optional::<String>("conflict")?.as_deref() {
                        None | Some("Content") => ExecutionReferenceConflictKind::Content,
                        Some("Domain") => ExecutionReferenceConflictKind::Domain,
                        Some("Owner") => ExecutionReferenceConflictKind::Owner,
                        Some("Position") => ExecutionReferenceConflictKind::Position,
                        Some(other) => {
                            return Err(ControlError::BadRequest(format!(
                                "`{other}` is not a kind of conflict"
                            )))
                        }
                    },
                })
            }
            "ExecutionReferenceExpired" => CommandDisposition::ExecutionReferenceExpired,
            "PreviewStale" => {
                let transaction_id = fields.required::<String>("transaction_id")?;
                let preview = |position: u64, byte: u8| TransactionPreviewIdentity {
                    transaction_id: transaction_id.clone(),
                    position,
                    planning_basis: Fingerprint { bytes: [byte; 32] },
                };
                CommandDisposition::PreviewStale(PreviewStale {
                    expected: preview(0, 0),
                    current: preview(1, 1),
                })
            }
            other => {
                return Err(ControlError::BadRequest(format!(
                    "`{other}` is not a disposition of a command"
                )))
            }
        })
    }

    /// Parses a redirect's optional target from `leader` and `grpc_uri`.
    fn redirect(&self, fields: &mut Fields) -> Result<LeaderRedirect, ControlError> {
        let leader = fields.optional::<String>("leader")?;
        let address = fields.optional::<String>("grpc_uri")?;
        let Some(name) = leader else {
            return Ok(LeaderRedirect { leader: None });
        };
        let known = self
            .cluster
            .nodes()
            .into_iter()
            .find(|(node, _, _)| *node == name);
        let grpc_uri = match (address, known) {
            (Some(address), _) if address.is_empty() => None,
            (Some(address), _) => Some(address),
            (None, Some((_, uri, _))) => Some(uri),
            (None, None) => {
                return Err(ControlError::BadRequest(format!(
                    "there is no node `{name}`; give its `grpc_uri`"
                )))
            }
        };
        Ok(LeaderRedirect {
            leader: Some(LeaderEndpoints {
                node: name,
                grpc_uri,
                web_console_uri: None,
            }),
        })
    }

    fn expire(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let ExpireBody { reference } = fields.parse()?;
        deferred(move || match reference {
            Some(reference) if self.cluster.expire(&reference) => Ok(json!({ "expired": 1 })),
            Some(reference) => Err(ControlError::BadRequest(format!(
                "no command is recorded under `{reference}`"
            ))),
            None => Ok(json!({ "expired": self.cluster.expire_all() })),
        })
    }

    fn auth(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let effect = match fields.required::<String>("answer")?.as_str() {
            "unauthenticated" => CallFailure::Unauthenticated,
            "unavailable" => CallFailure::Unavailable,
            other => {
                return Err(ControlError::BadRequest(format!(
                    "`answer` must be unauthenticated or unavailable, not `{other}`"
                )))
            }
        };
        let rule = self.rule(fields, None, effect)?;
        infallible(move || self.cluster.faults.arm_call_failure(rule))
    }

    // ---- frame faults

    fn parts(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let effect =
            match (
                fields.optional::<u64>("bytes")?,
                fields.optional::<String>("bad")?,
            ) {
                (Some(bytes), None) if bytes > 0 => Split::Parts {
                    bytes: usize::try_from(bytes).unwrap_or(usize::MAX),
                    notices: fields.optional("notices")?.unwrap_or(false),
                },
                (None, Some(name)) => Split::Bad(BadParts::parse(&name).ok_or_else(|| {
                    format!(
                        "`bad` must be one of {}, not `{name}`",
                        names(BadParts::ALL)
                    )
                })?),
                _ => return Err(ControlError::BadRequest(
                    "give `bytes`, the positive size of a part, or `bad`, the defect of the parts"
                        .to_owned(),
                )),
            };
        let kind = match fields.optional::<String>("kind")? {
            None => Some("Reply".to_owned()),
            Some(kind) if frame_names::matches(Some("Reply"), &kind) || kind == "Reply" => {
                Some(kind)
            }
            Some(kind) => return Err(ControlError::BadRequest(format!("`{kind}` is not a reply"))),
        };
        let rule = self.rule(fields, kind, effect)?;
        infallible(move || self.cluster.faults.arm_split(rule))
    }

    fn corrupt(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let name = fields.required::<String>("what")?;
        let effect = match name.as_str() {
            "compressed" => FrameFault::Compressed,
            name => FrameFault::Corrupt(Corruption::parse(name).ok_or_else(|| {
                format!(
                    "`what` must be compressed or one of {}, not `{name}`",
                    names(Corruption::ALL)
                )
            })?),
        };
        let kind = match fields.optional::<String>("kind")? {
            Some(kind) if !frame_names::is_server_frame(&kind) => {
                return Err(ControlError::BadRequest(format!(
                    "`{kind}` is not a server frame"
                )))
            }
            kind => kind,
        };
        let rule = self.rule(fields, kind, effect)?;
        infallible(move || self.cluster.faults.arm_spoil(rule))
    }

    fn inject(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let bytes = base64::engine::general_purpose::STANDARD
            .decode(fields.required::<String>("frame")?)
            .map_err(|error| format!("`frame` is not base64: {error}"))?;
        let scope = self.scope(fields, None)?;
        let frame = OutFrame {
            kind: frame_names::INJECTED,
            bytes: Bytes::from(bytes),
            opens: None,
        };
        deferred(move || Ok(json!({ "sessions": self.cluster.broadcast(&scope, &frame) })))
    }

    fn flood_frames(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let session = fields.required("session")?;
        let Value::Array(encoded) = fields.needed("frames")? else {
            return Err(ControlError::BadRequest(
                "`frames` must be a list of frames in base64".to_owned(),
            ));
        };
        let mut frames = Vec::with_capacity(encoded.len());
        for frame in &encoded {
            let bytes = base64::engine::general_purpose::STANDARD
                .decode(frame.as_str().unwrap_or("-"))
                .map_err(|error| format!("a frame in `frames` is not base64: {error}"))?;
            frames.push(OutFrame {
                kind: frame_names::INJECTED,
                bytes: Bytes::from(bytes),
                opens: None,
            });
        }
        let tick = match (
            fields.optional::<String>("tick")?,
            fields.optional::<u64>("generation")?,
        ) {
            (None, None) => None,
            (Some(domain), Some(generation)) => Some(DomainClockTicked {
                domain,
                generation,
                tick_id: fields.optional::<u64>("after")?.unwrap_or(0),
                logical_boundary_unix_nanos: 0,
                authority_utc_unix_nanos: 0,
                serving_logical_unix_nanos: 0,
            }),
            _ => {
                return Err(ControlError::BadRequest(
                    "`tick` is the domain of a clock, and goes with its `generation`".to_owned(),
                ))
            }
        };
        if tick.as_ref().is_some_and(|tick| tick.generation == 0) {
            return Err(ControlError::BadRequest(
                "no clock ticks before its first generation".to_owned(),
            ));
        }
        if frames.is_empty() && tick.is_none() {
            return Err(ControlError::BadRequest(
                "a flood needs a frame or a `tick`".to_owned(),
            ));
        }
        let flood = Flood::new(frames, tick, fields.optional::<u64>("rounds")?);
        deferred(move || {
            let before = self.cluster.flood(session, Some(flood))?;
            Ok(before.map_or_else(|| json!({}), |sent| sent_counts(&sent)))
        })
    }

    // ---- time

    fn clock(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let ClockBody { frozen, advance } = fields.parse()?;
        let advance = advance.as_deref().map_or(Ok(0), duration_nanos)?;
        deferred(move || {
            let (now, frozen) = self.cluster.with_clock(|clock| {
                match frozen {
                    Some(true) => clock.freeze(),
                    Some(false) => clock.unfreeze(),
                    None => {}
                }
                clock.advance(advance);
            });
            Ok(json!({ "now_unix_nanos": now, "frozen": frozen }))
        })
    }

    fn counts(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let CountsBody { references } = fields.parse()?;
        deferred(move || {
            let counts = &self.cluster.counts;
            Ok(counts.report(references.as_deref()))
        })
    }

    async fn wait(&self, mut fields: Fields) -> ActionResult {
        let millis = fields
            .optional::<u64>("timeout_ms")?
            .unwrap_or(DEFAULT_WAIT_MILLIS);
        let references: Option<Vec<String>> = fields.optional("references")?;
        let conditions = Condition::parse_all(&fields.0)?;
        let bound = Duration::from_millis(millis.min(MAX_WAIT_MILLIS));
        let counts = &self.cluster.counts;
        match tokio::time::timeout(bound, counts.wait(&conditions)).await {
            Ok(()) => Ok(counts.report(references.as_deref())),
            Err(_) => Err(ControlError::TimedOut(counts.report(references.as_deref()))),
        }
    }

    // ---- common fields

    fn node_named(&self, name: &str) -> Result<usize, ControlError> {
        self.cluster
            .node_named(name)
            .ok_or_else(|| ControlError::BadRequest(format!("there is no node `{name}`")))
    }

    fn request_kind(&self, fields: &mut Fields) -> Result<String, ControlError> {
        let kind = fields
            .optional::<String>("kind")?
            .unwrap_or_else(|| "CommandRequest".to_owned());
        match kind.as_str() {
            "CancelRequest" => Err(ControlError::BadRequest(
                "a CancelRequest is answered on arrival, whatever is armed".to_owned(),
            )),
            kind if !frame_names::is_request(kind) => Err(ControlError::BadRequest(format!(
                "`{kind}` is not a request"
            ))),
            _ => Ok(kind),
        }
    }

    fn scope(&self, fields: &mut Fields, kind: Option<String>) -> Result<Scope, ControlError> {
        let node = match fields.optional::<String>("node")? {
            Some(name) => Some(self.node_named(&name)?),
            None => None,
        };
        Ok(Scope {
            session: fields.optional::<u64>("session")?,
            node,
            kind,
        })
    }

    fn rule<T>(
        &self,
        fields: &mut Fields,
        kind: Option<String>,
        effect: T,
    ) -> Result<Rule<T>, ControlError> {
        let nth = fields.optional::<u64>("nth")?.unwrap_or(1);
        let count = fields.optional::<u64>("count")?.unwrap_or(1);
        if nth == 0 || count == 0 {
            return Err(ControlError::BadRequest(
                "`nth` and `count` begin at 1".to_owned(),
            ));
        }
        Ok(Rule {
            scope: self.scope(fields, kind)?,
            skip: nth - 1,
            count,
            effect,
        })
    }
}

/// Formats a flood's send counts.
fn sent_counts(sent: &[u64]) -> Value {
    match sent.split_last() {
        Some((ticks, frames)) => json!({ "sent": frames, "ticks": ticks }),
        None => json!({}),
    }
}

fn names<T>(all: &[(&str, T)]) -> String {
    let names: Vec<&str> = all.iter().map(|(name, _)| *name).collect();
    names.join(", ")
}

fn when(fields: &mut Fields, name: &str) -> Result<Option<When>, ControlError> {
    match fields.optional::<String>(name)?.as_deref() {
        None => Ok(None),
        Some("before") => Ok(Some(When::Before)),
        Some("after") => Ok(Some(When::After)),
        Some(other) => Err(ControlError::BadRequest(format!(
            "`{name}` must be before or after, not `{other}`"
        ))),
    }
}

/// Parses `how` and its details.
fn finish(fields: &mut Fields) -> Result<Finish, ControlError> {
    Ok(match fields.optional::<String>("how")?.as_deref() {
        None | Some("close") => Finish::Close { abort: false },
        Some("abort") => Finish::Close { abort: true },
        Some("reset") => Finish::Reset(fields.optional("code")?.unwrap_or(8)),
        Some("goaway") => Finish::GoAway(fields.optional("code")?.unwrap_or(0)),
        Some("status") => Finish::Status {
            code: status_code(fields.optional("code")?.unwrap_or(14))?,
            message: fields.optional::<String>("message")?.unwrap_or_default(),
        },
        Some(other) => {
            return Err(ControlError::BadRequest(format!(
                "`how` must be close, abort, reset, goaway or status, not `{other}`"
            )))
        }
    })
}

/// Parses the direction of a fault's trigger frame.
fn direction(fields: &mut Fields) -> Result<Option<Direction>, ControlError> {
    match fields.optional::<String>("direction")?.as_deref() {
        None => Ok(None),
        Some("in") => Ok(Some(Direction::In)),
        Some("out") => Ok(Some(Direction::Out)),
        Some(other) => Err(ControlError::BadRequest(format!(
            "`direction` must be in or out, not `{other}`"
        ))),
    }
}

/// Parses the kind of a fault's trigger frame.
fn frame_kind(fields: &mut Fields, direction: Direction) -> Result<Option<String>, ControlError> {
    match (fields.optional::<String>("kind")?, direction) {
        (None, _) => Ok(None),
        (Some(kind), Direction::In) if frame_names::is_request(&kind) => Ok(Some(kind)),
        (Some(kind), Direction::Out) if frame_names::is_server_frame(&kind) => Ok(Some(kind)),
        (Some(kind), Direction::In) => Err(ControlError::BadRequest(format!(
            "`{kind}` is not a request"
        ))),
        (Some(kind), Direction::Out) => Err(ControlError::BadRequest(format!(
            "`{kind}` is not a server frame"
        ))),
    }
}

/// Parses the `since` query parameter.
fn journal_since(query: Option<&str>) -> Result<u64, ControlError> {
    match query {
        None => Ok(0),
        Some(query) => parameter(query, "since")?.parse().map_err(|_| {
            ControlError::BadRequest("`since` must be the number of an entry".to_owned())
        }),
    }
}

fn status_code(code: u32) -> Result<u16, ControlError> {
    u16::try_from(code)
        .map_err(|_| ControlError::BadRequest(format!("{code} is not a grpc-status")))
}

/// A parameter of a URL's query, percent-decoded.
fn parameter(query: &str, name: &str) -> Result<String, ControlError> {
    let (_, value) = form_urlencoded::parse(query.as_bytes())
        .find(|(key, _)| key == name)
        .ok_or_else(|| format!("the query needs `{name}`"))?;
    Ok(value.into_owned())
}

/// A request body. Reading a field removes it, so any that remain are unknown.
struct Fields(Map<String, Value>);

impl Fields {
    fn take(&mut self, name: &str) -> Option<Value> {
        self.0.shift_remove(name)
    }

    /// Takes a field unchanged: deserializing it again would turn `-0` into `0`.
    fn needed(&mut self, name: &str) -> Result<Value, ControlError> {
        self.take(name)
            .ok_or_else(|| ControlError::BadRequest(format!("the body needs `{name}`")))
    }

    /// Deserializes all remaining fields, for actions whose body has a fixed shape.
    fn parse<T: DeserializeOwned>(&mut self) -> Result<T, ControlError> {
        let body = Value::Object(std::mem::take(&mut self.0));
        serde_path_to_error::deserialize(body)
            .map_err(|error| ControlError::BadRequest(error.to_string()))
    }

    /// Deserializes one field, for actions where one field decides which others are allowed.
    fn optional<T: DeserializeOwned>(&mut self, name: &str) -> Result<Option<T>, ControlError> {
        serde_json::from_value(self.take(name).unwrap_or_default())
            .map_err(|error| ControlError::BadRequest(format!("`{name}`: {error}")))
    }

    fn required<T: DeserializeOwned>(&mut self, name: &str) -> Result<T, ControlError> {
        self.optional(name)?
            .ok_or_else(|| ControlError::BadRequest(format!("the body needs `{name}`")))
    }

    fn end(&self) -> Result<(), ControlError> {
        match self.0.keys().next() {
            None => Ok(()),
            Some(name) => Err(ControlError::BadRequest(format!(
                "this action takes no `{name}`"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::faults::CallChange;
    use crate::transport::limits::Damage;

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
    fn readme_lists_every_defect() {
        let documentation = include_str!("../../README.md");
        let corruptions = Corruption::ALL.iter().map(|(name, _)| *name);
        let parts = BadParts::ALL.iter().map(|(name, _)| *name);
        let openings = Damage::ALL.iter().map(|(name, _)| *name);
        for name in corruptions.chain(parts).chain(openings) {
            assert!(documentation.contains(&format!("`{name}`")), "{name}");
        }
        for change in CallChange::OF_REPLIES
            .iter()
            .chain(CallChange::OF_DOWNLOADS)
        {
            assert!(
                documentation.contains(&format!("`{change:?}`")),
                "{change:?}"
            );
        }
    }

    #[test]
    fn reports_unknown_fields() {
        let Value::Object(body) = json!({"message": "x", "extra": 1}) else {
            unreachable!()
        };
        let mut fields = Fields(body);
        assert!(matches!(fields.optional::<String>("message"), Ok(Some(_))));
        assert!(
            matches!(fields.end(), Err(ControlError::BadRequest(message))
                if message.contains("extra"))
        );
    }
}
