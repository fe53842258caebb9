//! Actions that publish rows, run statements, and change executions and transactions.

use nervix_wire::types::Diagnostic;
use serde::Deserialize;
use serde_json::{json, Value};

use super::{bad_request, parameter, Body, Control, ControlError, Result};
use crate::graph::Disposition;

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
struct TransactionBody {
    id: Option<String>,
    action: String,
}

fn refusal(summary: &str, diagnostics: &[Diagnostic], unsupported: Option<String>) -> ControlError {
    let details = diagnostics
        .iter()
        .map(|diagnostic| diagnostic.message.as_str());
    let mut parts = vec!["the statement failed", summary];
    parts.extend(details.filter(|detail| *detail != summary));
    let message = parts.join(": ");
    match unsupported {
        Some(feature) => ControlError::Unsupported { message, feature },
        None => ControlError::BadRequest(message),
    }
}

impl Control {
    pub(super) fn relay_fields(&self, query: Option<&str>) -> Result<Value> {
        let query = query.unwrap_or_default();
        let (domain, relay) = (parameter(query, "domain")?, parameter(query, "relay")?);
        let fields = self.cluster.relay_fields(&domain, &relay)?;
        Ok(json!({ "fields": fields }))
    }

    /// Publishes an Arrow IPC stream, once or `times` times.
    pub(super) async fn publish(&self, query: &str, stream: &[u8]) -> Result<Value> {
        let domain = parameter(query, "domain")?;
        let relay = parameter(query, "relay")?;
        let times = parameter(query, "times").map_or(Ok(1), |times| times.parse::<u64>());
        let mut published = 0_u64;
        for _ in 0..times.map_err(|error| format!("`times`: {error}"))? {
            let rows = self.cluster.publish(&domain, &relay, stream).await?;
            published = published.saturating_add(rows);
        }
        Ok(json!({ "rows": published }))
    }

    pub(super) fn execute(&self, body: Body) -> Result<Value> {
        let ExecuteBody { statement, domain } = body.parse()?;
        let result = self.cluster.run_statement(domain.as_deref(), &statement);
        match result.disposition {
            Disposition::Completed { already_existed } => {
                Ok(json!({ "message": result.message, "already_existed": already_existed }))
            }
            Disposition::Failed => Err(refusal(
                &result.message,
                &result.diagnostics,
                result.unsupported,
            )),
        }
    }

    pub(super) fn check_subscription(&self, body: Body) -> Result<Value> {
        let ExecuteBody { statement, domain } = body.parse()?;
        self.cluster
            .check_subscription(&domain.unwrap_or_default(), &statement)
            .map_err(|error| refusal(&error.message, &error.diagnostics, error.unsupported))?;
        Ok(json!({}))
    }

    pub(super) fn remove_domain(&self, body: Body) -> Result<Value> {
        let RemoveDomainBody { domain } = body.parse()?;
        let result = self.cluster.remove_domain(&domain);
        match result.disposition {
            Disposition::Completed { .. } => Ok(json!({})),
            Disposition::Failed => bad_request(result.message),
        }
    }

    pub(super) fn expire(&self, body: Body) -> Result<Value> {
        let ExpireBody { reference } = body.parse()?;
        match reference {
            Some(reference) if self.cluster.expire(&reference) => Ok(json!({ "expired": 1 })),
            Some(reference) => bad_request(format!("no command is recorded under `{reference}`")),
            None => Ok(json!({ "expired": self.cluster.expire_all() })),
        }
    }

    pub(super) fn change_transaction(&self, body: Body) -> Result<Value> {
        let TransactionBody { id, action } = body.parse()?;
        Ok(json!({ "id": self.cluster.apply_transaction_action(id, &action)? }))
    }
}
