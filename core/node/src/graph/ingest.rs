//! A running client ingestor. Each route builds rows, groups them by branch and buffers them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::TimestampNanosecondType;
use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;

use super::arrays;
use super::branch::{self, BranchKey, Group};
use super::catalog::Catalog;
use super::clock::Admission;
use super::construct::{compile_route, CompiledRoute};
use super::failure::Failure;
use super::fields::arrow_schema;
use super::ids::Now;
use super::ledger::{push_origin, slice_origins, Ledger, Origin, SubmissionId};
use super::program::{self, Failures, Reads, RowFailure};
use super::relay::{fail_rows, Failed, Outbox, RelayBatch};
use crate::plexus::ast::{AckMode, Field, Flush, Ingestor, Timestamp};

/// The code of a row whose time is not admitted.
pub(crate) const VALIDATION: &str = "validation";

/// The encoded branch key, or `None` for an unbranched relay.
type BufferKey = Option<Vec<u8>>;

#[derive(Debug, Clone)]
struct Buffer {
    key: Option<Arc<BranchKey>>,
    batches: Vec<RecordBatch>,
    origins: Vec<Origin>,
    times: Vec<i64>,
    bytes: usize,
    /// In logical time.
    deadline: i64,
}

#[derive(Debug, Clone)]
pub(crate) struct IngestorState {
    pub mode: AckMode,
    pub fields: Arc<[Field]>,
    pub schema: SchemaRef,
    pub contract: [u8; 32],
    pub suspended: bool,
    timestamp: Option<(usize, String)>,
    routes: Vec<RouteState>,
}

#[derive(Debug, Clone)]
struct RouteState {
    relay: String,
    input: Arc<[Field]>,
    /// The input column of TIMESTAMP AT.
    time_column: Option<usize>,
    compiled: CompiledRoute,
    flush: Flush,
    buffers: BTreeMap<BufferKey, Buffer>,
    due: BTreeSet<(i64, BufferKey)>,
}

/// The current wall time and domain time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment {
    pub now: Now,
    /// The domain's time.
    pub time: Option<i64>,
}

impl IngestorState {
    pub(crate) fn new(
        catalog: &Catalog,
        ingestor: &Ingestor,
        contract: [u8; 32],
    ) -> Result<Self, Failure> {
        let fields: Arc<[Field]> = catalog
            .find_schema(&ingestor.schema)?
            .fields
            .as_slice()
            .into();
        let timestamp = match &ingestor.timestamp {
            None | Some(Timestamp::Now) => None,
            Some(Timestamp::At(name)) => fields
                .iter()
                .position(|field| field.name == *name)
                .map(|column| (column, name.text.clone())),
        };
        let mut routes = Vec::new();
        for route in &ingestor.routes {
            routes.push(RouteState {
                relay: route.relay.text.clone(),
                input: Arc::clone(&fields),
                time_column: timestamp.as_ref().map(|(column, _)| *column),
                compiled: compile_route(catalog, ingestor, route)?,
                flush: route.flush,
                buffers: BTreeMap::new(),
                due: BTreeSet::new(),
            });
        }
        Ok(Self {
            mode: ingestor.mode,
            schema: arrow_schema(&fields),
            contract,
            suspended: false,
            timestamp,
            routes,
            fields,
        })
    }

    /// Returns every relay that the ingestor writes to, including those of error routes.
    pub(crate) fn relays(&self) -> impl Iterator<Item = &str> {
        self.routes
            .iter()
            .flat_map(|route| [Some(route.relay.as_str()), route.compiled.errors.relay()])
            .flatten()
    }

    /// Routes the rows of an admitted batch, checking their timestamps against `admission`. The
    /// submission starts with one pending share.
    pub(crate) fn route_batch(
        &mut self,
        batch: &RecordBatch,
        submission: SubmissionId,
        admission: Admission,
        moment: Moment,
        ledger: &mut Ledger,
        outbox: &mut Outbox,
    ) -> Result<(), String> {
        let mut failures = Failures::new();
        self.check_times(batch, admission, &mut failures);
        for route in &mut self.routes {
            route.route_batch(batch, submission, failures.clone(), moment, ledger, outbox)?;
        }
        Ok(())
    }

    fn check_times(&self, batch: &RecordBatch, admission: Admission, failures: &mut Failures) {
        let Some((column, name)) = &self.timestamp else {
            return;
        };
        for (row, time) in event_times(batch, Some(*column)).iter().enumerate() {
            if !admission.admits(*time) {
                failures.insert(
                    row,
                    RowFailure {
                        code: VALIDATION,
                        operation: "timestamp",
                        message: format!(
                            "the time in `{name}` is further from every kept center of the \
                             domain's clock than its skew"
                        ),
                    },
                );
            }
        }
    }

    pub(crate) fn flush_due(&mut self, time: Option<i64>, outbox: &mut Outbox) {
        for route in &mut self.routes {
            route.flush_due(time, outbox);
        }
    }

    pub(crate) fn flush_all(&mut self, outbox: &mut Outbox) {
        self.flush_due(None, outbox);
    }

    /// Returns the logical time of the next flush.
    pub(crate) fn next_flush(&self) -> Option<i64> {
        self.routes
            .iter()
            .filter_map(|route| route.due.first())
            .map(|(deadline, _)| *deadline)
            .min()
    }

    #[cfg(test)]
    pub(crate) fn buffered_origins(&self) -> impl Iterator<Item = &Origin> {
        self.routes
            .iter()
            .flat_map(|route| route.buffers.values())
            .flat_map(|buffer| &buffer.origins)
    }
}

/// Returns the values of the TIMESTAMP AT column, or none if there is no such column.
fn event_times(batch: &RecordBatch, column: Option<usize>) -> &[i64] {
    column
        .and_then(|column| batch.columns().get(column))
        .and_then(|array| array.as_primitive_opt::<TimestampNanosecondType>())
        .map_or(&[], |times| times.values())
}

impl RouteState {
    fn route_batch(
        &mut self,
        batch: &RecordBatch,
        submission: SubmissionId,
        mut failures: Failures,
        moment: Moment,
        ledger: &mut Ledger,
        outbox: &mut Outbox,
    ) -> Result<(), String> {
        let rows = batch.num_rows();
        let columns =
            program::columns(&self.input, batch.columns()).ok_or("a column has the wrong type")?;
        let reads = Reads {
            input: batch,
            input_columns: &columns,
            message: None,
            errors: &[],
            now: moment.time,
        };
        let output = self.compiled.program.run(&reads, &mut failures)?;
        let output = arrays::batch(self.compiled.program.schema(), output, rows)
            .map_err(|error| error.to_string())?;
        let message = program::columns(self.compiled.program.fields(), output.columns())
            .ok_or("a column has the wrong type")?;
        let mut selected = program::filter_rows(
            self.compiled.filter.as_ref(),
            &reads,
            &message,
            &mut failures,
        );
        let groups = match &self.compiled.key {
            None => vec![Group {
                key: None,
                rows: selected,
            }],
            Some(key) => {
                let reads = Reads {
                    message: Some(&message),
                    ..reads
                };
                let keys = key.run(&reads, &mut failures)?;
                if !failures.is_empty() {
                    selected.retain(|row| !failures.contains_key(row));
                }
                let columns =
                    program::columns(key.fields(), &keys).ok_or("a column has the wrong type")?;
                let columns: Vec<_> = key.fields().iter().zip(&columns).collect();
                branch::split(&columns, selected.into_iter())?
            }
        };
        let all_rows = [Origin {
            submission: Some(submission),
            rows,
        }];
        let times = event_times(batch, self.time_column);
        for group in groups {
            let origin = Origin {
                submission: Some(submission),
                rows: group.rows.len(),
            };
            let rows = arrays::select(&output, &group.rows).map_err(|error| error.to_string())?;
            ledger.add_shares(&[origin], 1);
            let times = group.rows.iter().map_while(|row| times.get(*row).copied());
            self.buffer(rows, times.collect(), group.key, origin, moment, outbox);
        }
        let failed = Failed {
            fields: &self.input,
            batch,
            origins: &all_rows,
            time: moment.time,
            failures,
        };
        let failed_shares = [Origin {
            submission: Some(submission),
            rows: failed.failures.len(),
        }];
        ledger.add_shares(&failed_shares, 1);
        fail_rows(&self.compiled.errors, failed, moment.now, ledger, outbox);
        Ok(())
    }

    fn buffer(
        &mut self,
        rows: RecordBatch,
        times: Vec<i64>,
        key: Option<Arc<BranchKey>>,
        origin: Origin,
        moment: Moment,
        outbox: &mut Outbox,
    ) {
        let max_bytes = self.flush_bytes();
        let Flush::Each { every_nanos, .. } = self.flush else {
            let batch = RelayBatch::new(rows, self.compiled.program.fields(), key, vec![origin]);
            outbox.push((self.relay.clone(), RelayBatch { times, ..batch }));
            return;
        };
        if rows.num_rows() == 0 {
            return;
        }
        let buffer_key: BufferKey = key.as_ref().map(|key| key.identity.clone());
        let deadline = moment
            .time
            .unwrap_or(i64::MAX)
            .saturating_add_unsigned(every_nanos);
        let buffer = self.buffers.entry(buffer_key.clone()).or_insert_with(|| {
            self.due.insert((deadline, buffer_key.clone()));
            Buffer {
                key,
                batches: Vec::new(),
                origins: Vec::new(),
                times: Vec::new(),
                bytes: 0,
                deadline,
            }
        });
        buffer.bytes = buffer.bytes.saturating_add(arrays::data_bytes(&rows));
        buffer.batches.push(rows);
        buffer.times.extend(times);
        push_origin(&mut buffer.origins, origin);
        if buffer.bytes >= max_bytes {
            self.flush_one(&buffer_key, outbox);
        }
    }

    fn flush_bytes(&self) -> usize {
        match self.flush {
            Flush::Each {
                max_bytes: bytes, ..
            } => usize::try_from(bytes).unwrap_or(usize::MAX),
            Flush::Immediate => usize::MAX,
        }
    }

    fn flush_one(&mut self, buffer_key: &BufferKey, outbox: &mut Outbox) {
        let Some(buffer) = self.buffers.remove(buffer_key) else {
            return;
        };
        self.due.remove(&(buffer.deadline, buffer_key.clone()));
        let batches = match arrays::concat_all(self.compiled.program.schema(), &buffer.batches) {
            Ok(joined) => vec![joined],
            // Too much text for one batch.
            Err(_) => buffer.batches,
        };
        let max_bytes = self.flush_bytes();
        let mut start = 0;
        for batch in batches {
            let bytes = arrays::data_bytes(&batch).max(1);
            let max_rows = (batch.num_rows().saturating_mul(max_bytes) / bytes).max(1);
            let mut row = 0;
            while row < batch.num_rows() {
                let rows = max_rows.min(batch.num_rows() - row);
                let origins = slice_origins(&buffer.origins, start, rows);
                let part = batch.slice(row, rows);
                let key = buffer.key.clone();
                let part = RelayBatch::new(part, self.compiled.program.fields(), key, origins);
                let times = buffer
                    .times
                    .get(start..start + rows)
                    .unwrap_or_default()
                    .to_vec();
                outbox.push((self.relay.clone(), RelayBatch { times, ..part }));
                row += rows;
                start += rows;
            }
        }
    }

    fn flush_due(&mut self, time: Option<i64>, outbox: &mut Outbox) {
        let time = time.unwrap_or(i64::MAX);
        while let Some((deadline, buffer_key)) = self.due.first() {
            if *deadline > time {
                return;
            }
            let buffer_key = buffer_key.clone();
            self.flush_one(&buffer_key, outbox);
        }
    }
}
