//! Producer, consumer and delivery handles (P-1 to P-8, EC-1 to EC-6).
//!
//! Producers and consumers keep their session open. Dropping a handle never blocks.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use nervix_batch::{difference, Batch, BatchError};
use nervix_engine::{
    Call, CallResult, Contract, Decision, EndpointId, EndpointState, Error, ErrorKind, OpenRefusal,
    OpenRequest, PendingSubmission, ReopenReason, Role, Settlement, SubmissionOutcome,
    WriterOptions,
};
use nervix_wire::types::{ProducerAdmission, RowField};

use crate::cancel::Cancel;
use crate::ledger::{Ledger, Submission};
use crate::session::{unexpected, Released, Session};
use crate::writers::Writer;

/// The maximum credit in batches (P-1).
const MAX_BATCHES: u32 = 1024;

/// The maximum length of a rejection reason (EC-4).
const MAX_REASON_BYTES: usize = 1024;

/// The endpoint to open, its expected fields and the credit to request.
#[derive(Debug, Clone)]
pub struct EndpointOptions<'a> {
    pub domain: &'a str,
    pub endpoint: &'a str,
    /// Exactly the endpoint's fields, in order.
    pub fields: &'a [RowField],
    /// Batches that may be outstanding.
    pub batches: u32,
    /// Bytes that may be outstanding.
    pub bytes: u64,
}

fn invalid(reason: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidArgument, reason)
}

/// Converts the error of a batch to that of a call.
pub fn batch_error(refusal: BatchError) -> Error {
    match refusal {
        BatchError::Argument(reason) => Error::new(ErrorKind::InvalidArgument, reason),
        BatchError::Type(reason) => Error::new(ErrorKind::Type, reason),
        BatchError::Stream(reason) => Error::new(ErrorKind::Protocol, reason),
    }
}

impl EndpointOptions<'_> {
    /// Validates the options and builds the request.
    fn check(&self) -> Result<OpenRequest, Error> {
        if !(1..=MAX_BATCHES).contains(&self.batches) {
            let batches = self.batches;
            return Err(invalid(format!(
                "batches is {batches}: credit must be 1 to {MAX_BATCHES} batches"
            )));
        }
        // The upper limit is a cluster's setting, so only the server can check it (P-1).
        if self.bytes == 0 {
            return Err(invalid("bytes is 0: credit must be at least 1 byte"));
        }
        if self.fields.is_empty() {
            return Err(invalid(
                "there are no fields: describe every field of the endpoint",
            ));
        }
        Ok(OpenRequest {
            domain: self.domain.to_owned(),
            endpoint: self.endpoint.to_owned(),
            fields: self.fields.to_vec(),
            batches: self.batches,
            bytes: self.bytes,
        })
    }
}

/// State common to producers and consumers.
#[derive(Debug)]
struct Endpoint {
    session: Session,
    id: EndpointId,
    contract: Arc<Contract>,
}

impl Endpoint {
    fn open(
        session: &Session,
        role: Role,
        expected: &EndpointOptions<'_>,
        cancel: Option<&Cancel>,
    ) -> Result<Self, Error> {
        let request = expected.check()?;
        // Share first, so that nothing can fail once the endpoint is open.
        let session = session.share()?;
        match session.call(Call::Open(role, request), cancel, None)? {
            CallResult::Endpoint(id, contract) => Ok(Self {
                session,
                id,
                contract,
            }),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns `Closed` after a fork or a session failure.
    fn state(&self) -> EndpointState {
        let state = self
            .session
            .enter(|engine, _| engine.endpoint_state(self.id));
        state.unwrap_or(EndpointState::Closed)
    }

    fn reopen_reason(&self) -> Option<(ReopenReason, Option<OpenRefusal>)> {
        let reason = self
            .session
            .enter(|engine, _| engine.reopen_reason(self.id));
        reason.ok().flatten()
    }

    /// Returns the original contract after a fork or a session failure.
    fn current_contract(&self) -> Arc<Contract> {
        let contract = self
            .session
            .enter(|engine, _| engine.endpoint_contract(self.id));
        contract
            .ok()
            .flatten()
            .unwrap_or_else(|| Arc::clone(&self.contract))
    }

    fn reopen(&self, cancel: Option<&Cancel>) -> Result<(), Error> {
        // A stopped token ends only the wait.
        match self.session.begin(Call::Reopen(self.id), cancel)? {
            CallResult::Reopened => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    fn close(&self, cancel: Option<&Cancel>) -> Result<(), Error> {
        // A stopped token ends only the wait, not the close.
        match self.session.begin(Call::Close(self.id), cancel)? {
            CallResult::Closed => Ok(()),
            other => Err(unexpected(&other)),
        }
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        self.session.release(Released::Endpoint(self.id));
    }
}

/// An open ingestor. Thread-safe; dropping it closes it without blocking.
#[derive(Debug)]
pub struct Producer {
    endpoint: Endpoint,
}

impl Producer {
    /// Returns the terms negotiated on opening.
    pub fn contract(&self) -> &Arc<Contract> {
        &self.endpoint.contract
    }

    /// Returns the terms of the latest opening or reopening. The schema never changes.
    pub fn current_contract(&self) -> Arc<Contract> {
        self.endpoint.current_contract()
    }

    /// Waits until the handle is attached again, after its domain was stopped (B-16).
    pub fn reopen(&self, cancel: Option<&Cancel>) -> Result<(), Error> {
        self.endpoint.reopen(cancel)
    }

    pub fn state(&self) -> EndpointState {
        self.endpoint.state()
    }

    /// Returns the reason if the producer must be reopened.
    pub fn reopen_reason(&self) -> Option<(ReopenReason, Option<OpenRefusal>)> {
        self.endpoint.reopen_reason()
    }

    /// Returns whether the ingestor currently admits batches.
    pub fn admission(&self) -> ProducerAdmission {
        let endpoint = &self.endpoint;
        let admission = endpoint
            .session
            .enter(|engine, _| engine.admission(endpoint.id));
        admission.unwrap_or(ProducerAdmission::Suspended)
    }

    /// Waits for credit, submits a batch and returns the submission's identity.
    pub fn submit(&self, batch: &Batch, cancel: Option<&Cancel>) -> Result<u64, Error> {
        self.call(Call::Submit(self.endpoint.id, self.encode(batch)?), cancel)
    }

    /// Submits an Arrow IPC stream. Only its length is checked locally.
    pub fn submit_ipc(&self, ipc: &[u8], cancel: Option<&Cancel>) -> Result<u64, Error> {
        self.call(Call::Submit(self.endpoint.id, self.copy(ipc)?), cancel)
    }

    /// Creates a ledger for this producer's batches. `name` appears in its warnings.
    pub fn ledger(&self, name: &str) -> Result<Arc<Ledger>, Error> {
        Ledger::open(&self.endpoint.session, name)
    }

    /// Like [`Producer::submit`], but the outcome goes to a ledger's submission.
    pub fn submit_as(
        &self,
        submission: &Submission,
        batch: &Batch,
        cancel: Option<&Cancel>,
    ) -> Result<(), Error> {
        let ticket = submission.ticket(&self.endpoint.session)?;
        let call = Call::SubmitTicket(self.endpoint.id, self.encode(batch)?, ticket);
        self.call(call, cancel).map(drop)
    }

    /// Like [`Producer::submit_ipc`], but the outcome goes to a ledger's submission.
    pub fn submit_ipc_as(
        &self,
        submission: &Submission,
        ipc: &[u8],
        cancel: Option<&Cancel>,
    ) -> Result<(), Error> {
        let ticket = submission.ticket(&self.endpoint.session)?;
        let call = Call::SubmitTicket(self.endpoint.id, self.copy(ipc)?, ticket);
        self.call(call, cancel).map(drop)
    }

    fn encode(&self, batch: &Batch) -> Result<Bytes, Error> {
        let contract = self.current_contract();
        if let Some(reason) = difference(&contract.schema.fields, &batch.schema().fields) {
            return Err(invalid(format!(
                "the batch does not match the producer's fields: {reason}"
            )));
        }
        let (rows, max) = (batch.rows(), contract.max_batch_rows);
        if usize::try_from(max).is_ok_and(|max| rows > max) {
            return Err(invalid(format!(
                "the batch has {rows} rows, but the limit is {max}: split it, or use load"
            )));
        }
        let stream = batch.stream().map_err(batch_error)?.clone();
        self.check_length(stream.len())?;
        Ok(stream)
    }

    fn copy(&self, ipc: &[u8]) -> Result<Bytes, Error> {
        self.check_length(ipc.len())?;
        Ok(Bytes::copy_from_slice(ipc))
    }

    fn check_length(&self, length: usize) -> Result<(), Error> {
        let max = self.current_contract().max_batch_bytes;
        match u64::try_from(length).unwrap_or(u64::MAX) {
            0 => Err(invalid("the batch has 0 bytes: pass an Arrow IPC stream")),
            length if length > max => Err(invalid(format!(
                "the batch has {length} bytes, but the limit is {max}: split it, or use load"
            ))),
            _ => Ok(()),
        }
    }

    fn call(&self, submit: Call, cancel: Option<&Cancel>) -> Result<u64, Error> {
        match self.endpoint.session.call(submit, cancel, None)? {
            CallResult::Submitted(submission) => Ok(submission),
            other => Err(unexpected(&other)),
        }
    }

    /// Waits for the outcome of a submission and takes it.
    pub fn rejoin(
        &self,
        submission: u64,
        cancel: Option<&Cancel>,
    ) -> Result<SubmissionOutcome, Error> {
        let endpoint = &self.endpoint;
        match endpoint
            .session
            .call(Call::Rejoin(endpoint.id, submission), cancel, None)?
        {
            CallResult::Submission(outcome) => Ok(outcome),
            other => Err(unexpected(&other)),
        }
    }

    /// Lists the submissions with untaken outcomes, in order, and whether each is resolved.
    pub fn pending(&self) -> Result<Vec<PendingSubmission>, Error> {
        let endpoint = &self.endpoint;
        endpoint
            .session
            .enter(|engine, _| engine.pending(endpoint.id))
    }

    /// Releases a submission and returns its outcome, if it has arrived.
    pub fn release(&self, submission: u64) -> Result<Option<SubmissionOutcome>, Error> {
        let endpoint = &self.endpoint;
        endpoint
            .session
            .enter(|engine, now| engine.release_submission(now, endpoint.id, submission))?
    }

    /// Creates a writer that sends its batches through this producer.
    pub fn writer(&self, ledger: &Arc<Ledger>, options: WriterOptions) -> Result<Writer, Error> {
        ledger.check_session(&self.endpoint.session)?;
        Writer::new(ledger, self.endpoint.id, &self.current_contract(), options)
    }

    /// Closes the producer and waits for the server to release it.
    pub fn close(&self, cancel: Option<&Cancel>) -> Result<(), Error> {
        self.endpoint.close(cancel)
    }
}

/// An open emitter. Thread-safe; dropping it closes it without blocking.
#[derive(Debug)]
pub struct Consumer {
    endpoint: Endpoint,
}

impl Consumer {
    /// Returns the terms negotiated on opening.
    pub fn contract(&self) -> &Arc<Contract> {
        &self.endpoint.contract
    }

    /// Returns the terms of the latest opening or reopening. The schema never changes.
    pub fn current_contract(&self) -> Arc<Contract> {
        self.endpoint.current_contract()
    }

    /// Waits until the handle is attached again, after its domain was stopped (B-16).
    pub fn reopen(&self, cancel: Option<&Cancel>) -> Result<(), Error> {
        self.endpoint.reopen(cancel)
    }

    pub fn state(&self) -> EndpointState {
        self.endpoint.state()
    }

    /// Returns the reason if the consumer must be reopened.
    pub fn reopen_reason(&self) -> Option<(ReopenReason, Option<OpenRefusal>)> {
        self.endpoint.reopen_reason()
    }

    /// Waits for one delivery.
    pub fn next(&self, cancel: Option<&Cancel>) -> Result<Delivery, Error> {
        let endpoint = &self.endpoint;
        // A delivery cannot be settled without its consumer, which keeps the session open.
        let session = endpoint.session.weak_handle()?;
        match session.call(Call::NextDelivery(endpoint.id), cancel, None)? {
            CallResult::Delivery(delivery) => Ok(self.delivery(session, delivery)),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns a delivery of [`Consumer::next`] to its queue, without blocking.
    pub fn unread(&self, delivery: &Delivery) {
        let result = CallResult::Delivery(delivery.delivery.clone());
        delivery.session.release(Released::Unread(Box::new(result)));
    }

    /// Waits until the acknowledgements of [`Delivery::start_ack`] so far are resolved.
    pub fn flush_acks(&self, cancel: Option<&Cancel>) -> Result<(), Error> {
        let endpoint = &self.endpoint;
        match endpoint
            .session
            .begin(Call::FlushAcks(endpoint.id), cancel)?
        {
            CallResult::Acknowledged => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    fn delivery(&self, session: Session, delivery: nervix_engine::Delivery) -> Delivery {
        Delivery {
            session,
            contract: Arc::clone(&self.endpoint.contract),
            delivery,
            batch: OnceLock::new(),
        }
    }

    /// Closes the consumer and waits for the server to release it.
    pub fn close(&self, cancel: Option<&Cancel>) -> Result<(), Error> {
        self.endpoint.close(cancel)
    }
}

/// One delivery attempt of a batch. Dropping it does not settle it.
#[derive(Debug)]
pub struct Delivery {
    session: Session,
    contract: Arc<Contract>,
    delivery: nervix_engine::Delivery,
    batch: OnceLock<Result<Arc<Batch>, Error>>,
}

impl Delivery {
    /// Returns the metadata and the undecoded batch.
    pub fn raw(&self) -> &nervix_engine::Delivery {
        &self.delivery
    }

    /// Decodes the batch on first use, checking its schema and row count (EC-3).
    pub fn batch(&self) -> Result<Arc<Batch>, Error> {
        if let Some(batch) = self.batch.get() {
            return batch.clone();
        }
        // Decode outside `get_or_init`, so that a fork meanwhile cannot leave the cell locked.
        let batch = self.decode();
        self.batch.get_or_init(|| batch).clone()
    }

    fn decode(&self) -> Result<Arc<Batch>, Error> {
        let raw = &self.delivery;
        let schema = Arc::clone(&self.contract.schema);
        let protocol_error = |reason: String| {
            let message = format!("the delivered batch is invalid: {reason}");
            Error::new(ErrorKind::Protocol, message)
        };
        let batch = Batch::read(schema, raw.batch.clone())
            .map_err(|refusal| protocol_error(refusal.to_string()))?;
        if u32::try_from(batch.rows()) != Ok(raw.members) {
            let (rows, members) = (batch.rows(), raw.members);
            return Err(protocol_error(format!(
                "it has {rows} rows but {members} members"
            )));
        }
        Ok(Arc::new(batch))
    }

    /// Acknowledges the batch, so that it is not redelivered.
    pub fn ack(&self, cancel: Option<&Cancel>) -> Result<Settlement, Error> {
        self.settle(Decision::Ack, cancel)
    }

    /// Acknowledges the batch without waiting. The session logs any result but a confirmation.
    pub fn start_ack(&self) -> Result<(), Error> {
        self.session
            .enter(|engine, now| engine.start_ack(now, &self.delivery))
    }

    /// Requests redelivery of the batch.
    pub fn retry(&self, cancel: Option<&Cancel>) -> Result<Settlement, Error> {
        self.settle(Decision::Retry, cancel)
    }

    /// Rejects the batch permanently. `reason` must not contain sensitive values.
    pub fn reject(&self, reason: &str, cancel: Option<&Cancel>) -> Result<Settlement, Error> {
        if !(1..=MAX_REASON_BYTES).contains(&reason.len()) {
            let length = reason.len();
            return Err(invalid(format!(
                "the reason has {length} bytes, but must have 1 to {MAX_REASON_BYTES}"
            )));
        }
        self.settle(Decision::Reject(reason.to_owned()), cancel)
    }

    fn settle(&self, decision: Decision, cancel: Option<&Cancel>) -> Result<Settlement, Error> {
        let call = Call::Settle(self.delivery.clone(), decision);
        match self.session.call(call, cancel, None)? {
            CallResult::Settled(settlement) => Ok(settlement),
            other => Err(unexpected(&other)),
        }
    }
}

impl Session {
    /// Opens an ingestor.
    pub fn open_ingestor(
        &self,
        expected: &EndpointOptions<'_>,
        cancel: Option<&Cancel>,
    ) -> Result<Producer, Error> {
        let endpoint = Endpoint::open(self, Role::Producer, expected, cancel)?;
        Ok(Producer { endpoint })
    }

    /// Opens an emitter.
    pub fn subscribe_emitter(
        &self,
        expected: &EndpointOptions<'_>,
        cancel: Option<&Cancel>,
    ) -> Result<Consumer, Error> {
        let endpoint = Endpoint::open(self, Role::Consumer, expected, cancel)?;
        Ok(Consumer { endpoint })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use super::*;
    use nervix_wire::types::{FieldType, FieldTypeShape, ScalarFieldType, ScalarType};

    fn field() -> RowField {
        let field_type = FieldType {
            shape: FieldTypeShape::ScalarFieldType(ScalarFieldType {
                scalar: ScalarType::U8,
            }),
        };
        RowField {
            name: "a".to_owned(),
            field_type,
            nullable: false,
            sensitive: false,
        }
    }

    fn kind(fields: &[RowField], batches: u32, bytes: u64) -> Option<ErrorKind> {
        let expected = EndpointOptions {
            domain: "d",
            endpoint: "e",
            fields,
            batches,
            bytes,
        };
        expected.check().err().map(|error| error.kind)
    }

    // rule: P-1, EC-1
    #[test]
    fn credit_has_limits() {
        let fields = [field()];
        let refused = Some(ErrorKind::InvalidArgument);
        assert_eq!(kind(&fields, 1, 1), None);
        assert_eq!(kind(&fields, 1024, 64 << 20), None);
        assert_eq!(kind(&fields, 1025, 1), refused);
        assert_eq!(kind(&fields, 0, 1), refused);
        assert_eq!(kind(&fields, 1, 0), refused);
        assert_eq!(kind(&[], 1, 1), refused);
    }
}
