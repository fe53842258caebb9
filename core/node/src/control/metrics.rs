//! Actions that report the node's counters and trace, or wait for a counter.

use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use super::{parameter, Body, Control, ControlError, Result};
use crate::faults::metrics::Condition;

const DEFAULT_WAIT_MS: u64 = 10_000;
const MAX_WAIT_MS: u64 = 600_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CountsBody {
    references: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct WaitFields {
    timeout_ms: Option<u64>,
    references: Option<Vec<String>>,
}

impl Control {
    pub(super) fn report_counts(&self, body: Body) -> Result<Value> {
        let CountsBody { references } = body.parse()?;
        Ok(self.cluster.counts.report(references.as_deref()))
    }

    pub(super) fn report_trace(&self, query: Option<&str>) -> Result<Value> {
        let since = match query {
            None => 0,
            Some(query) => parameter(query, "since")?
                .parse()
                .map_err(|_| "`since` must be the number of an entry".to_owned())?,
        };
        Ok(self.cluster.trace.report(since))
    }

    pub(super) async fn wait(&self, mut body: Body) -> Result<Value> {
        let WaitFields {
            timeout_ms,
            references,
        } = body.take()?;
        let conditions = Condition::parse_all(&body.into_map())?;
        let timeout = Duration::from_millis(timeout_ms.unwrap_or(DEFAULT_WAIT_MS).min(MAX_WAIT_MS));
        let counts = &self.cluster.counts;
        match tokio::time::timeout(timeout, counts.wait(&conditions)).await {
            Ok(()) => Ok(counts.report(references.as_deref())),
            Err(_) => Err(ControlError::TimedOut(counts.report(references.as_deref()))),
        }
    }
}
