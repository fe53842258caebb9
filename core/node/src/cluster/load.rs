//! The `--load` option: running a script before serving.

use std::path::Path;
use std::sync::Arc;

use crate::cluster::Cluster;
use crate::graph::Disposition;
use crate::plexus::split;

/// Runs a file's statements in order, honoring USE.
pub(crate) async fn load(cluster: &Arc<Cluster>, path: &Path) -> Result<(), String> {
    let file = path.to_owned();
    let text = tokio::task::spawn_blocking(move || std::fs::read_to_string(file))
        .await
        .map_err(std::io::Error::other)
        .and_then(|read| read)
        .map_err(|error| format!("{} cannot be read: {error}", path.display()))?;
    let mut domain = None;
    for statement in split::split(&text) {
        if let Some(selected) = split::use_domain(statement.text) {
            if !cluster.has_domain(&selected) {
                let message = cluster.no_domain(&selected);
                return Err(format_error(path, &text, statement.start, &message));
            }
            domain = Some(selected);
            continue;
        }
        let result = match split::dedicated_request(statement.text) {
            Some(request) => {
                let message = format!("a client sends {request} for this; it cannot be loaded");
                Err((0, message))
            }
            None => {
                let result = cluster.run_statement(domain.as_deref(), statement.text);
                match result.disposition {
                    Disposition::Completed { .. } => Ok(()),
                    Disposition::Failed => {
                        let first = result.diagnostics.into_iter().next();
                        let span = first.as_ref().and_then(|first| first.span);
                        let message = first.map_or(result.message, |first| first.message);
                        Err((span.map_or(0, |span| span.start as usize), message))
                    }
                }
            }
        };
        result.map_err(|(offset, message)| {
            format_error(
                path,
                &text,
                statement.start.saturating_add(offset),
                &message,
            )
        })?;
    }
    Ok(())
}

fn format_error(path: &Path, text: &str, offset: usize, message: &str) -> String {
    let line = text
        .bytes()
        .take(offset)
        .filter(|byte| *byte == b'\n')
        .count()
        + 1;
    format!("{}:{line}: {message}", path.display())
}
