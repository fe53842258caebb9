//! Domain snapshots. One follows the reply to a SelectDomainRequest as an unsolicited frame.

use std::time::Duration;

use nervix_wire::types::{ClientRequest, DomainSelection, DomainSnapshotObserved};

use super::Engine;
use crate::api::{CallId, CallResult, Error, ErrorKind, Now};

/// The request is repeated in case the connection is lost between the reply and the snapshot.
const RESELECT_AFTER: Duration = Duration::from_secs(1);

impl Engine {
    pub(super) fn on_domain_selected(
        &mut self,
        now: Now,
        call: CallId,
        selection: DomainSelection,
    ) {
        let Some(pending) = self.lookups.get_mut(&call) else {
            return;
        };
        pending.in_flight = None;
        pending.due = now.mono + RESELECT_AFTER;
        let hint = "the server sent no snapshot; it omits one that is larger than a frame";
        pending.cause = Some((ErrorKind::Deadline, hint.to_owned()));
        if let DomainSelection::DomainNotFound(missing) = selection {
            self.lookups.remove(&call);
            let message = format!("domain '{}' does not exist", missing.domain);
            self.finish(call, Err(Error::new(ErrorKind::Rejected, message)));
        }
    }

    pub(super) fn on_snapshot(&mut self, snapshot: &DomainSnapshotObserved) {
        let waiting = self.lookups.iter().filter(|(_, pending)| {
            matches!(&pending.request, ClientRequest::SelectDomainRequest(request)
                if request.domain == snapshot.domain)
        });
        for call in waiting.map(|(call, _)| *call).collect::<Vec<_>>() {
            self.lookups.remove(&call);
            self.finish(call, Ok(CallResult::Snapshot(snapshot.clone())));
        }
    }

    pub(super) fn awaits_snapshot(&self, call: CallId) -> bool {
        let request = self.lookups.get(&call).map(|pending| &pending.request);
        matches!(request, Some(ClientRequest::SelectDomainRequest(_)))
    }
}
