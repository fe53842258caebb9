//! Actions on the nodes of the cluster: listeners, leadership and limits.

use nervix_wire::types::{LeaderEndpoints, LeaderRedirect};
use nervix_wire::{Dialect, Limits, ProtocolVersion};
use serde::Deserialize;
use serde_json::{json, Value};

use super::rules::take_trigger;
use super::{bad_request, Body, Control, Result};
use crate::config;
use crate::faults::LeaderMove;
use crate::server::ListenMode;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeBody {
    node: String,
    state: NodeState,
    protocol: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum NodeState {
    Stopped,
    Running,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AcceptBody {
    mode: AcceptMode,
    node: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum AcceptMode {
    Accept,
    Refuse,
    Stall,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SilenceBody {
    silent: Option<bool>,
    node: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LimitsBody {
    node: String,
    frame: Option<usize>,
    transfer: Option<usize>,
    depth: Option<usize>,
    entries: Option<usize>,
    string: Option<usize>,
}

#[derive(Deserialize)]
struct RedirectFields {
    leader: Option<String>,
    /// Defaults to the leader's own address. An empty string omits the address.
    grpc_uri: Option<String>,
}

impl Control {
    pub(super) fn health(&self) -> Value {
        let nodes: Vec<Value> = self
            .cluster
            .nodes()
            .into_iter()
            .map(|(name, uri, running)| json!({ "name": name, "uri": uri, "running": running }))
            .collect();
        let domains = self.cluster.domains().into_iter().map(|info| info.domain);
        json!({
            "serving": true,
            "nodes": nodes,
            "leader": self.cluster.leader(),
            "domains": domains.collect::<Vec<_>>(),
        })
    }

    pub(super) async fn set_node_state(&self, body: Body) -> Result<Value> {
        let NodeBody {
            node,
            state,
            protocol,
        } = body.parse()?;
        let node = self.find_node(&node)?;
        let protocol = protocol
            .as_deref()
            .map(config::parse_protocol)
            .transpose()?;
        match state {
            NodeState::Stopped if protocol.is_some() => {
                return bad_request("`protocol` can only be set when a node starts");
            }
            NodeState::Stopped => {
                self.listen(node, ListenMode::Stopped).await?;
                self.cluster.set_running(node, false);
                self.server.close_connections(node).await;
            }
            NodeState::Running => {
                if let Some(protocol) = protocol {
                    self.cluster.set_dialect(node, Dialect::new(protocol));
                }
                self.listen(node, ListenMode::Serve).await?;
                self.cluster.set_running(node, true);
            }
        }
        Ok(self.health())
    }

    pub(super) async fn set_accept_mode(&self, body: Body) -> Result<Value> {
        let AcceptBody { mode, node } = body.parse()?;
        let listening = match mode {
            AcceptMode::Accept => ListenMode::Serve,
            AcceptMode::Refuse => ListenMode::Refuse,
            AcceptMode::Stall => ListenMode::Stall,
        };
        let nodes = match node {
            Some(name) => {
                let node = self.find_node(&name)?;
                node..node + 1
            }
            None => 0..self.cluster.node_count(),
        };
        for node in nodes {
            self.listen(node, listening).await?;
        }
        Ok(json!({}))
    }

    async fn listen(&self, node: usize, listening: ListenMode) -> Result<()> {
        let result = self.server.set_listening(node, listening).await;
        result.map_err(|error| format!("cannot change the node's listener: {error}").into())
    }

    pub(super) fn serve(&self, body: Body) -> Result<Value> {
        body.finish()?;
        self.serve_idle_listeners();
        Ok(json!({}))
    }

    pub(crate) fn serve_idle_listeners(&self) {
        for listener in self.idle_listeners.lock().drain(..) {
            self.server.serve(listener);
        }
    }

    pub(super) fn silence(&self, body: Body) -> Result<Value> {
        let SilenceBody { silent, node } = body.parse()?;
        let node = node.map(|name| self.find_node(&name)).transpose()?;
        Ok(json!({ "connections": self.server.silence(node, silent.unwrap_or(true)) }))
    }

    pub(super) fn move_leader(&self, mut body: Body) -> Result<Value> {
        let leader = match body.take_raw("leader")? {
            Value::Null => None,
            Value::String(name) => Some(self.find_node(&name)?),
            _ => return bad_request("`leader` must be a node's name or null"),
        };
        let Some(trigger) = take_trigger(&mut body)? else {
            body.finish()?;
            self.cluster.set_leader(leader);
            return Ok(json!({ "leader": self.cluster.leader() }));
        };
        let effect = LeaderMove {
            direction: trigger.direction,
            when: trigger.when,
            leader,
        };
        let rule = self.parse_rule(body, trigger.kind, effect)?;
        self.cluster.faults.arm_leader_move(rule);
        Ok(json!({}))
    }

    /// Changes a node's limits for new calls.
    pub(super) fn set_limits(&self, body: Body) -> Result<Value> {
        let body: LimitsBody = body.parse()?;
        let node = self.find_node(&body.node)?;
        let mut dialect = self.cluster.dialect(node);
        if dialect.protocol == ProtocolVersion::Nxsm {
            return bad_request("a node that serves nxsm has fixed limits");
        }
        let limits = &mut dialect.limits;
        limits.frame = body.frame.unwrap_or(limits.frame);
        limits.transfer = body.transfer.unwrap_or(limits.transfer);
        limits.depth = body.depth.unwrap_or(limits.depth);
        limits.entries = body.entries.unwrap_or(limits.entries);
        limits.string = body.string.unwrap_or(limits.string);
        // Validate them as a client would.
        let values = limits.values().map(|limit| limit.to_string());
        Limits::announced(|name| {
            Limits::KEYS
                .iter()
                .zip(&values)
                .filter(|(key, _)| **key == name)
                .map(|(_, value)| value.as_bytes())
                .collect()
        })?;
        self.cluster.set_dialect(node, dialect);
        Ok(json!({}))
    }

    pub(super) fn find_node(&self, name: &str) -> Result<usize> {
        self.cluster
            .find_node(name)
            .ok_or_else(|| format!("there is no node `{name}`").into())
    }

    pub(super) fn take_redirect(&self, body: &mut Body) -> Result<LeaderRedirect> {
        let RedirectFields { leader, grpc_uri } = body.take()?;
        let Some(name) = leader else {
            return Ok(LeaderRedirect { leader: None });
        };
        let mut nodes = self.cluster.nodes().into_iter();
        let grpc_uri = grpc_uri
            .or_else(|| nodes.find_map(|(node, uri, _)| (node == name).then_some(uri)))
            .ok_or_else(|| format!("there is no node `{name}`; give its `grpc_uri`"))?;
        Ok(LeaderRedirect {
            leader: Some(LeaderEndpoints {
                node: name,
                grpc_uri: (!grpc_uri.is_empty()).then_some(grpc_uri),
                web_console_uri: None,
            }),
        })
    }
}
