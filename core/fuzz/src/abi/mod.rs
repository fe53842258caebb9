//! Calls the C API in random order, on one or two threads, with live or NULL handles.
//!
//! Each call must return either an error or a result, write outputs only on success, and keep
//! borrowed memory unchanged while its owner lives. All handles are finally released, so that the
//! sanitizer can report leaks. build.rs generates the function table from the headers.

mod arguments;
mod memory;
mod postconditions;

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use arbitrary::{Result, Unstructured};
use arrow_array::StructArray;
use nervix_loopback::fuzz::Node;

extern crate nervix_client_ffi as _;

#[allow(clippy::unnecessary_cast)]
mod table {
    use std::ffi::c_void;

    use super::{Function, Param, Returns};

    include!(concat!(env!("OUT_DIR"), "/abi.rs"));
}

use table::{Object, FUNCTIONS};

/// The kind of a return value.
#[derive(Debug)]
pub enum Returns {
    Nothing,
    /// NULL for success.
    Error,
    Bool,
    Number,
    OneOf(&'static [i32]),
    Handle(Object),
}

/// The kind of a parameter, or of a group of related parameters.
#[derive(Debug)]
pub enum Param {
    Handle(Object),
    HandleOut(Object),
    /// A pointer and a length.
    Text,
    /// An output pointer and length.
    Borrowed,
    /// An input or output buffer with this element size, and its length.
    Read(usize),
    Fill(usize),
    Number,
    /// An output parameter of this size.
    Output(usize),
    OutEnum(&'static [i32]),
    /// Two buffers and their one capacity.
    Pending,
    ArrowSchema,
    ArrowArray,
    ArrowStream,
}

pub struct Function {
    pub name: &'static str,
    returns: Returns,
    takes: &'static [(&'static str, Param)],
    call: fn(&[u64]) -> u64,
}

impl Function {
    fn by_name(name: &str) -> &'static Self {
        let found = FUNCTIONS.iter().find(|function| function.name == name);
        found.unwrap_or_else(|| panic!("the headers have no {name}"))
    }

    fn frees(&self) -> bool {
        let ends = self.name.ends_with("_free") || self.name.ends_with("_release");
        ends && self.takes.len() == 1
    }

    fn retains(&self) -> bool {
        self.name.ends_with("_retain")
    }

    fn blocks(&self) -> bool {
        self.takes.len() > 1 && self.takes(&Param::Handle(Object::Cancel))
    }

    fn takes(&self, target: &Param) -> bool {
        let mut takes = self.takes.iter();
        takes.any(|(_, takes)| format!("{takes:?}") == format!("{target:?}"))
    }
}

/// Counts a function's calls with all required handles, and its successes.
struct Count {
    call_count: AtomicU32,
    succeeded: AtomicU32,
}

static COUNTS: [Count; FUNCTIONS.len()] = [const {
    Count {
        call_count: AtomicU32::new(0),
        succeeded: AtomicU32::new(0),
    }
}; FUNCTIONS.len()];

fn count(function: &Function) -> &'static Count {
    let index = FUNCTIONS.iter().position(|one| one.name == function.name);
    &COUNTS[index.unwrap()]
}

/// A handle owned or borrowed by the fuzzer.
struct TrackedHandle {
    object: Object,
    address: u64,
    references: usize,
    /// Shared with another thread, so it must not be freed here.
    lent: bool,
    /// A token that ends every wait soon.
    ends: bool,
    /// A token whose calls may return while still pending.
    resumable: bool,
    /// The rows of a builder.
    rows: u64,
    /// The address and a copy of each borrowed slice.
    borrowed: Vec<(usize, Vec<u8>)>,
}

impl TrackedHandle {
    fn new(object: Object, address: u64) -> Self {
        Self {
            object,
            address,
            references: 1,
            lent: false,
            ends: false,
            resumable: false,
            rows: 0,
            borrowed: Vec::new(),
        }
    }

    /// Checks that borrowed memory has not changed.
    fn check(&self) {
        for (address, copy) in &self.borrowed {
            // SAFETY: the library promises that it lives as long as the object.
            let now = unsafe { std::slice::from_raw_parts(*address as *const u8, copy.len()) };
            assert_eq!(now, copy, "memory borrowed from {:?}", self.object);
        }
    }
}

/// A fixed value for a named parameter.
enum Override<'a> {
    Text(&'a [u8]),
    Number(u64),
}

type Overrides<'a> = [(&'a str, Override<'a>)];

const SCENE: &[(&str, &str)] = &[
    ("", "CREATE UNPACED DOMAIN d"),
    (
        "d",
        "CREATE SCHEMA row (id U32, name STRING, flag BOOL, raw BYTES OPTIONAL, \
        tags VEC<STRING>, grid ARRAY<I16, 2> OPTIONAL, secret STRING SENSITIVE)",
    ),
    (
        "d",
        "CREATE SCHEMA sent (id U32, name STRING, flag BOOL, raw BYTES OPTIONAL, \
        tags VEC<STRING>, grid ARRAY<I16, 2> OPTIONAL)",
    ),
    ("d", "CREATE SCHEMA key (name STRING)"),
    ("d", "CREATE PARAMETRIZER b SCHEMA key TTL 5m"),
    ("d", "CREATE RELAY r SCHEMA row BRANCHED BY b"),
    (
        "d",
        "CREATE CLIENT PRODUCER INGESTOR i FROM SCHEMA row \
        MODE ACK PARALLEL MAX 8 ACK TIMEOUT 50ms RETRY POLICY BACKOFF 1ms MAX 10ms \
        ON QUIESCE SUSPEND TIMESTAMP NOW TO r INHERIT ALL BRANCHED BY b \
        SET name = message.name FLUSH IMMEDIATE \
        ON MESSAGE ERROR LOG ON GENERAL ERROR LOG",
    ),
    (
        "d",
        "CREATE CLIENT CONSUMER EMITTER e FROM r TO SCHEMA sent \
        MODE ACK PARALLEL MAX 8 ACK TIMEOUT 60s \
        RETRY POLICY BACKOFF 1ms MAX 10ms INHERIT ALL EXCEPT secret \
        BATCH MAX MESSAGES 16 MAX SIZE 256KiB FLUSH IMMEDIATE \
        ON MESSAGE ERROR LOG ON GENERAL ERROR LOG",
    ),
    ("d", "CREATE RELAY q SCHEMA key UNBRANCHED"),
    ("d", "START"),
    ("", "CREATE PACED DOMAIN p WITH PERIOD 1ms SKEW 1ms"),
    ("p", "START"),
];

/// Name, types (outermost first), nullable, sensitive. The emitter lacks the last field.
const FIELDS: &[(&str, &[(u64, u64)], bool, bool)] = &[
    ("id", &[(5, 0)], false, false),
    ("name", &[(12, 0)], false, false),
    ("flag", &[(11, 0)], false, false),
    ("raw", &[(13, 0)], true, false),
    ("tags", &[(16, 0), (12, 0)], false, false),
    ("grid", &[(15, 2), (4, 0)], true, false),
    ("secret", &[(12, 0)], false, true),
];

/// One thread's calls and handles.
struct Harness<'n> {
    node: &'n Node,
    /// Oldest first. A scripted call gets the newest handle of each kind.
    tracked: Vec<TrackedHandle>,
    /// The object that was handed out last.
    last: Option<Object>,
    /// Generate random arguments instead of the first plausible ones.
    randomize: bool,
    /// The remaining time for blocking calls.
    wait_budget: Duration,
    /// Newest first.
    submissions: Vec<u64>,
    generation: u64,
    /// The last execution reference, stream and rows that were read, to be passed back.
    reference: Vec<u8>,
    stream: Vec<u8>,
    rows: Option<StructArray>,
}

impl<'n> Harness<'n> {
    fn new(node: &'n Node) -> Self {
        Self {
            node,
            tracked: Vec::new(),
            last: None,
            randomize: false,
            wait_budget: Duration::from_millis(300),
            submissions: Vec::new(),
            generation: 0,
            reference: Vec::new(),
            stream: Vec::new(),
            rows: None,
        }
    }

    fn step(&mut self, name: &str, overrides: &Overrides) -> bool {
        let empty_input = &mut Unstructured::new(&[]);
        let call_result = self.call(empty_input, Function::by_name(name), overrides);
        matches!(call_result, Ok(true))
    }

    fn command(&mut self, domain: &str, query: &str) {
        let domain = Override::Text(domain.as_bytes());
        let query = Override::Text(query.as_bytes());
        self.step("nxx_prepare_options_new", &[]);
        self.step("nxx_prepare_options_domain", &[("domain", domain)]);
        self.step("nxx_session_prepare", &[("query", query)]);
        self.step("nx_session_execute", &[]);
    }

    fn fields(&mut self, fields: &[(&str, &[(u64, u64)], bool, bool)]) {
        self.step("nx_fields_new", &[]);
        for (name, types, nullable, sensitive) in fields {
            for (depth, (kind, length)) in types.iter().enumerate() {
                let (kind, length) = (Override::Number(*kind), Override::Number(*length));
                let overrides = [
                    ("type", kind),
                    ("length", length),
                    ("name", Override::Text(name.as_bytes())),
                    ("nullable", Override::Number(u64::from(*nullable))),
                    ("sensitive", Override::Number(u64::from(*sensitive))),
                ];
                let name = if depth == 0 {
                    "nx_fields_add"
                } else {
                    "nx_fields_element"
                };
                self.step(name, &overrides);
            }
        }
    }

    /// Two rows for the ingestor, column by column.
    fn batch(&mut self) {
        self.step("nx_producer_schema", &[]);
        self.step("nx_batch_builder_new", &[("rows", Override::Number(2))]);
        let in_column = |column| ("column", Override::Number(column));
        let level = |level| ("level", Override::Number(level));
        let numbers = |numbers: &[u64]| -> Vec<u8> {
            numbers
                .iter()
                .flat_map(|number| number.to_ne_bytes())
                .collect()
        };
        let fixed = |harness: &mut Self, column, inner, values: &[u8]| {
            let overrides = [
                in_column(column),
                level(inner),
                ("values", Override::Text(values)),
            ];
            harness.step("nx_batch_builder_fixed", &overrides);
        };
        let texts = |harness: &mut Self, column, inner, ends: &[u64], data: &[u8]| {
            let ends = numbers(ends);
            let (ends, data) = (Override::Text(&ends), Override::Text(data));
            let overrides = [
                in_column(column),
                level(inner),
                ("offsets", ends),
                ("data", data),
            ];
            harness.step("nx_batch_builder_varlen", &overrides);
        };
        fixed(self, 0, 0, &[1, 0, 0, 0, 2, 0, 0, 0]);
        texts(self, 1, 0, &[0, 1, 2], b"aa");
        fixed(self, 2, 0, &[0, 1]);
        texts(self, 3, 0, &[0, 0, 3], b"raw");
        self.step(
            "nx_batch_builder_states",
            &[in_column(3), ("states", Override::Text(&[2, 1]))],
        );
        let lists = numbers(&[0, 2, 3]);
        self.step(
            "nx_batch_builder_offsets",
            &[in_column(4), level(0), ("offsets", Override::Text(&lists))],
        );
        texts(self, 4, 1, &[0, 1, 1, 3], b"xyz");
        fixed(self, 5, 1, &[1, 0, 2, 0, 3, 0, 4, 0]);
        texts(self, 6, 0, &[0, 2, 4], b"s1s2");
        self.step("nx_batch_builder_finish", &[]);
    }

    fn submit(&mut self) {
        self.batch();
        self.step("nx_producer_submit", &[]);
    }

    /// Settles every delivery. The node does not stop or drop a model while one is open.
    fn drain(&mut self, settle: &str) {
        while self.step("nx_consumer_next", &[]) {
            self.step(settle, &[]);
        }
    }

    fn holds(&self, object: Object) -> bool {
        self.tracked.iter().any(|tracked| tracked.object == object)
    }

    /// Creates every kind of object not masked by `without`.
    fn begin(&mut self, skip_mask: u8) {
        let part = |bit: u8| skip_mask & (1 << bit) == 0;
        self.step("nxx_connect_options_new", &[]);
        for name in [
            "nxx_connect_options_request_timeout",
            "nxx_connect_options_retry_timeout",
        ] {
            self.step(name, &[("millis", Override::Number(200))]);
        }
        if part(7) {
            self.step("nx_session_connect", &[]);
        }
        if !self.step("nxx_session_connect", &[]) {
            return;
        }
        let credit = || {
            [
                ("batches", Override::Number(4)),
                ("bytes", Override::Number(1 << 20)),
            ]
        };
        if part(0) {
            self.command("d", "CREATE SUBSCRIPTION own TO r");
            self.step("nx_outcome_subscription", &[]);
            let name_override = ("name", Override::Text(b"own"));
            self.step("nxx_session_subscription", &[name_override]);
            self.command("d", "CREATE SUBSCRIPTION s TO r");
        }
        if part(1) {
            self.command("p", "ATTACH DOMAIN CLOCK");
            self.step(
                "nx_session_domain_clock",
                &[("domain", Override::Text(b"p"))],
            );
            self.step("nx_session_next_clock_event", &[]);
            self.step("nxx_session_clock", &[("domain", Override::Text(b"p"))]);
            self.step("nxx_clock_read", &[]);
            self.step("nxx_clock_next", &[]);
            self.step("nxx_session_sleep_until", &[]);
        }
        if part(2) {
            self.fields(FIELDS);
            self.step("nx_session_open_ingestor", &credit());
            self.submit();
        }
        if part(2) && part(7) && self.step("nxx_producer_ledger", &[]) {
            self.step("nxx_producer_writer", &[]);
            self.step("nxx_writer_group", &[]);
            self.step("nxx_writer_write", &[]);
            self.step("nxx_writer_append", &[]);
            self.step("nxx_group_close", &[]);
            self.step("nxx_ledger_flush", &[]);
            self.step("nxx_group_wait", &[]);
            self.step("nxx_writer_take_failure", &[]);
            self.step("nxx_submission_ipc", &[]);
            self.step("nxx_submission_settle", &[]);
            self.step("nxx_flush_wait", &[]);
        }
        if part(3) {
            self.fields(&FIELDS[..FIELDS.len() - 1]);
            self.step("nx_session_subscribe_emitter", &credit());
            if self.holds(Object::Producer) {
                self.step("nx_consumer_next", &[]);
            }
        }
        if part(4) && self.holds(Object::Delivery) {
            self.step("nx_delivery_batch", &[]);
            self.step("nx_batch_schema", &[]);
            self.step("nx_batch_ipc", &[]);
            self.step("nxx_batch_from_ipc", &[]);
            self.step("nxx_batch_arrow", &[]);
            self.step("nxx_batch_from_stream", &[]);
            self.step("nxx_text_from_stream", &[]);
            self.step("nx_producer_schema", &[]);
            self.step("nxx_batch_from_packed", &[("rows", Override::Number(1))]);
            let block = b"id,name,flag,tags,secret\n1,a,true,[],s\n";
            self.step("nxx_batch_from_text", &[("block", Override::Text(block))]);
            self.step(
                "nxx_batch_from_text",
                &[("block", Override::Text(b"other\n1"))],
            );
            self.step("nxx_error_data", &[]);
            self.step("nxx_infer_columns", &[]);
            self.step("nxx_converter_new", &[]);
            self.step("nxx_converter_field", &[]);
            self.step("nxx_converter_check_keys", &[]);
            self.step("nxx_converter_pack", &[]);
            let in_column = |column| [("column", Override::Number(column))];
            self.step("nx_batch_varlen", &in_column(1));
            self.step("nx_batch_fixed", &in_column(2));
            self.step("nx_batch_offsets", &in_column(4));
        }
        if part(5) && self.holds(Object::Delivery) {
            self.step("nx_delivery_ack", &[]);
            self.step("nx_producer_rejoin", &[]);
            self.step("nxx_delivery_start_ack", &[]);
            self.step("nxx_consumer_flush_acks", &[]);
            self.step("nxx_consumer_unread", &[]);
            self.step("nxx_consumer_reopen", &[]);
            self.step("nxx_producer_reopen", &[]);
            self.submit();
        }
        if part(0) && self.holds(Object::Producer) && self.step("nx_session_next_event", &[]) {
            let in_column = |column| [("column", Override::Number(column))];
            self.step("nx_event_column_varlen", &in_column(1));
            self.step("nx_event_cell_varlen", &in_column(1));
            self.step("nx_event_column_fixed", &in_column(2));
            self.step("nx_event_column_states", &in_column(3));
            self.step("nx_event_schema", &[]);
            self.step("nx_schema_branch", &[]);
            self.step("nxx_event_batch", &[]);
            self.step("nxx_session_unread", &[]);
            let first = || ("position", Override::Number(0));
            let one = || ("count", Override::Number(1));
            self.step("nxx_subscription_wait", &[first()]);
            self.step("nxx_subscription_peek", &[first()]);
            self.step("nxx_subscription_peek_rows", &[first(), one()]);
            self.step("nxx_subscription_advance", &[first(), one()]);
            self.submit();
        }
        if part(6) {
            let input = ("input", Override::Text(b"SHOW "));
            self.step(
                "nx_session_suggest",
                &[input, ("cursor", Override::Number(5))],
            );
        }
        if part(7) {
            self.step("nx_cancel_new", &[]);
            self.step("nx_producer_schema", &[]);
            self.step("nx_batch_builder_new", &[("rows", Override::Number(2))]);
        }
    }

    /// Runs a call sequence that is unlikely to occur by chance.
    fn scenario(&mut self, u: &mut Unstructured<'_>) -> Result<()> {
        match u.int_in_range(0..=SCENARIOS - 1)? {
            0 => {
                let domain = *u.choose(&["d", "d", "p"])?;
                let statement = u.choose(arguments::STATEMENTS)?;
                self.command(domain, statement);
            }
            1 => {
                self.command("d", "CREATE IF NOT EXISTS SCHEMA key (name STRING)");
                self.step("nxx_outcome_details", &[]);
                self.command("d", "SHOW NONSENSE");
                self.step("nx_outcome_diagnostic", &[]);
                self.step("nx_error_execution_reference", &[]);
                self.step("nxx_execution_close_source", &[]);
                for option in ["transaction", "reference", "position", "preview"] {
                    self.step(&format!("nxx_prepare_options_{option}"), &[]);
                }
            }
            // A transaction whose commit may conflict with a concurrent change.
            2 => {
                self.command("d", "BEGIN");
                self.step("nxx_execution_binding", &[]);
                self.step("nxx_session_domain", &[]);
                if u.arbitrary()? {
                    self.step("nxx_execution_abandon_transaction", &[]);
                }
                self.command("d", "CREATE SCHEMA made (a U8)");
                self.step("nxx_outcome_details", &[]);
                self.step("nxx_execution_position", &[]);
                self.command("d", "CREATE SCHEMA other (a U8); CREATE SCHEMA row (a U8)");
                self.step("nxx_outcome_details", &[]);
                self.command("d", "ATTACH DOMAIN CLOCK");
                if u.arbitrary()? {
                    if u.arbitrary()? {
                        self.command("d", "CREATE RELAY broken SCHEMA missing UNBRANCHED");
                    }
                    self.command("d", "COMMIT");
                    self.step("nxx_execution_preview", &[]);
                    self.step("nxx_outcome_details", &[]);
                }
            }
            // Outcomes of an invalid batch, a lost session and a rejected delivery.
            3 => {
                let made_up = u.bytes(4)?;
                self.step(
                    "nx_producer_submit_ipc",
                    &[("ipc", Override::Text(made_up))],
                );
                self.step("nx_producer_rejoin", &[]);
                self.step("nx_submission_outcome_refusal", &[]);
                self.step("nx_submission_outcome_defect", &[]);
            }
            4 => {
                self.submit();
                self.node.inject_fault(u.arbitrary()?);
                self.step("nx_producer_rejoin", &[]);
                self.step("nx_submission_outcome_uncertainty", &[]);
            }
            5 => {
                self.submit();
                self.drain("nx_delivery_reject");
                self.step("nx_producer_rejoin", &[]);
                self.step("nx_submission_outcome_failure", &[]);
            }
            6 => {
                self.submit();
                self.step("nx_producer_release", &[]);
                self.step("nx_consumer_next", &[]);
                let settle =
                    *u.choose(&["nx_delivery_retry", "nx_delivery_reject", "nx_delivery_ack"])?;
                self.step(settle, &[]);
                self.step("nx_delivery_branch_fingerprint", &[]);
            }
            7 => {
                self.drain("nx_delivery_ack");
                self.step("nxx_session_snapshot", &[("domain", Override::Text(b"d"))]);
                self.command("d", "LIST DOMAINS");
                self.step("nxx_outcome_details", &[]);
                self.command("d", "CREATE SUBSCRIPTION u TO q");
                self.command("d", "DROP RELAY q");
                for _ in 0..8 {
                    self.step("nx_session_next_event", &[]);
                    self.step("nxx_event_end_reason", &[]);
                }
            }
            8 => {
                self.command("d", "CREATE SUBSCRIPTION v TO r WHERE id / (id - id) > id");
                self.submit();
                for _ in 0..8 {
                    self.step("nx_session_next_event", &[]);
                    self.step("nxx_event_skip_cause", &[]);
                }
            }
            9 => {
                self.command("p", "STOP");
                self.step("nxx_clock_next", &[]);
                self.step("nx_clock_event_state", &[]);
                self.command("p", "START");
                for _ in 0..4 {
                    self.step("nxx_clock_next", &[]);
                    self.step("nx_clock_event_paced", &[]);
                    self.step("nx_clock_event_tick", &[]);
                }
            }
            10 => {
                self.command("p", "STOP");
                self.node.remove_domain("p");
                for _ in 0..3 {
                    self.step("nxx_clock_next", &[]);
                    self.step("nx_clock_event_end_reason", &[]);
                }
            }
            11 => {
                self.drain("nx_delivery_ack");
                self.command("d", "STOP");
                self.command("d", "DROP EMITTER e");
                self.command("d", "START");
                self.submit();
                // The first read reports the interruption. Later ones reattach, after a backoff.
                self.wait_budget = Duration::from_millis(400);
                for _ in 0..10 {
                    self.step("nx_consumer_next", &[]);
                }
                self.step("nx_producer_reopen_reason", &[]);
                self.step("nx_consumer_reopen_reason", &[]);
            }
            12 => self.use_ledger(u.bytes(4)?),
            _ => {
                self.fields(FIELDS);
                let unknown_ingestor = ("ingestor", Override::Text(b"nowhere"));
                self.step("nx_session_open_ingestor", &[unknown_ingestor]);
                self.step("nx_error_open_refusal", &[]);
            }
        }
        Ok(())
    }

    /// Submits an invalid batch through a ledger, and a valid one through a group.
    fn use_ledger(&mut self, made_up: &[u8]) {
        let zero = |name| [(name, Override::Number(0))];
        self.step("nxx_producer_ledger", &[]);
        self.step("nxx_ledger_submission", &[]);
        self.step(
            "nxx_producer_submit_ipc",
            &[("ipc", Override::Text(made_up))],
        );
        self.step("nxx_submission_wait", &[]);
        self.step("nxx_submission_identity", &[]);
        self.step("nxx_submission_result", &[]);
        self.step("nxx_submission_failure", &[]);
        self.step("nxx_ledger_pending", &zero("after"));
        self.step("nxx_ledger_report", &[]);
        self.step("nxx_ledger_flush", &[]);
        self.step("nxx_flush_wait", &[]);
        self.step("nxx_flush_read", &[]);
        self.step("nxx_flush_failure", &zero("index"));
        self.step("nxx_flush_acknowledge", &[]);
        self.batch();
        self.step("nxx_ledger_group", &[]);
        self.step("nxx_group_submission", &[("tag", Override::Number(1))]);
        self.step("nxx_producer_submit", &[]);
        self.step("nxx_group_close", &[]);
        self.step("nxx_group_wait", &[]);
        self.step("nxx_group_next", &zero("taken"));
    }

    /// Picks a function, preferring those that use the newest handle.
    fn function(&self, u: &mut Unstructured<'_>) -> Result<&'static Function> {
        let mut function = u.choose(FUNCTIONS)?;
        if u.arbitrary()? {
            for _ in 0..3 {
                match function.takes.first() {
                    Some((_, Param::Handle(object))) if !self.holds(*object) => {}
                    _ => break,
                }
                function = u.choose(FUNCTIONS)?;
            }
        } else {
            let accepts_last = |function: &&Function| {
                let first = function.takes.first();
                matches!(
                    (first, self.last),
                    (Some((_, Param::Handle(object))), Some(last)) if *object == last
                )
            };
            let candidates: Vec<&Function> = FUNCTIONS.iter().filter(accepts_last).collect();
            if !candidates.is_empty() {
                function = *u.choose(&candidates)?;
            }
        }
        Ok(function)
    }

    fn run_random_calls(&mut self, u: &mut Unstructured<'_>) -> Result<()> {
        self.wait_budget = Duration::from_millis(100);
        for _ in 0..CALLS {
            if u.is_empty() {
                break;
            }
            match u.int_in_range(0..=59)? {
                0 => self.node.inject_fault(u.arbitrary()?),
                1..=4 => self.scenario(u)?,
                _ => {
                    let function = self.function(u)?;
                    self.randomize = true;
                    self.call(u, function, &[])?;
                    self.randomize = false;
                }
            }
        }
        Ok(())
    }

    /// Releases all references in random order.
    fn end(&mut self, u: &mut Unstructured<'_>) {
        self.tracked.retain(|tracked| !tracked.lent);
        while !self.tracked.is_empty() {
            let index = u.choose_index(self.tracked.len()).unwrap_or(0);
            self.release(index);
        }
    }

    fn release(&mut self, index: usize) {
        let tracked = &mut self.tracked[index];
        tracked.check();
        let mut functions = FUNCTIONS.iter().filter(|function| function.frees());
        let free = functions.find(|function| match function.takes {
            [(_, Param::Handle(object))] => *object == tracked.object,
            _ => false,
        });
        (free.expect("every object has a release function").call)(&[tracked.address]);
        tracked.references -= 1;
        if tracked.references == 0 {
            self.tracked.remove(index);
        }
    }

    /// Shares handles with another thread, retaining those that are reference-counted.
    fn lend(&mut self) -> Vec<TrackedHandle> {
        let mut lent_handles = Vec::new();
        for tracked in &mut self.tracked {
            let (object, address) = (tracked.object, tracked.address);
            let retain = FUNCTIONS.iter().find(|function| {
                matches!(function.returns, Returns::Handle(generators) if generators == object)
                    && function.retains()
            });
            if let Some(retain) = retain {
                (retain.call)(&[address]);
                lent_handles.push(TrackedHandle::new(object, address));
            } else if matches!(
                object,
                Object::Session
                    | Object::Producer
                    | Object::Consumer
                    | Object::Cancel
                    | Object::Writer
            ) {
                tracked.lent = true;
                let mut other = TrackedHandle::new(object, address);
                (other.lent, other.ends) = (true, tracked.ends);
                lent_handles.push(other);
            }
        }
        lent_handles
    }
}

const SCENARIOS: u8 = 14;

/// Seeds for each scenario and its variations.
pub fn scenarios() -> impl Iterator<Item = Vec<u8>> {
    let cases = (0..SCENARIOS).flat_map(|scenario| (0..4).map(move |variant| (scenario, variant)));
    cases.map(|(scenario, variant)| {
        let mut input = vec![0, 0, 1, 1, scenario];
        input.extend([variant & 1, variant >> 1, 0, 0]);
        input
    })
}

/// The maximum number of calls per thread.
const CALLS: usize = 150;

/// Starts a node that is shielded from SIGPIPE. libFuzzer leaves the signal fatal, which tests that
/// the library protects its own threads.
fn node() -> Node {
    // SAFETY: the sets are this function's own, and filled before they are read.
    unsafe {
        let (mut pipe, mut before) = (std::mem::zeroed(), std::mem::zeroed());
        libc::sigemptyset(&mut pipe);
        libc::sigaddset(&mut pipe, libc::SIGPIPE);
        libc::pthread_sigmask(libc::SIG_BLOCK, &pipe, &mut before);
        let node = Node::start(SCENE).unwrap();
        libc::pthread_sigmask(libc::SIG_SETMASK, &before, std::ptr::null_mut());
        node
    }
}

fn run_input(data: &[u8]) -> Result<()> {
    let (head, data) = data.split_at(data.len().min(3));
    let &[first_mask, others, threads] = head else {
        return Ok(());
    };
    let node = node();
    let mut harness = Harness::new(&node);
    harness.begin(first_mask & others);
    let (main_input, others) = match threads % 4 {
        0 => data.split_at(data.len() / 2),
        _ => (data, [].as_slice()),
    };
    let main_input = &mut Unstructured::new(main_input);
    if others.is_empty() {
        let _ = harness.run_random_calls(main_input);
    } else {
        let mut other = Harness::new(&node);
        other.tracked = harness.lend();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let others = &mut Unstructured::new(others);
                let _ = other.run_random_calls(others);
                other.end(others);
            });
            let _ = harness.run_random_calls(main_input);
        });
        harness
            .tracked
            .iter_mut()
            .for_each(|tracked| tracked.lent = false);
    }
    harness.end(main_input);
    Ok(())
}

/// The first two bytes select the initial objects, and the third enables a second thread.
pub fn run(data: &[u8]) {
    crate::panics::watch();
    let _ = run_input(data);
    let open = std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    assert!(open < 500, "{open} descriptors are open");
}

fn count_call(function: &Function, complete: bool, succeeded: bool) {
    let count = count(function);
    if complete {
        count.call_count.fetch_add(1, Ordering::Relaxed);
    }
    if succeeded {
        count.succeeded.fetch_add(1, Ordering::Relaxed);
    }
}

/// Functions that cannot succeed in these scenarios.
const NEVER: &[&str] = &[
    "nx_outcome_backup",
    "nx_outcome_restore",
    "nxx_outcome_state_part",
    "nxx_session_progress",
    "nxx_cancel_is_pending",
    "nxx_session_wait_for_records",
    "nxx_event_dropped",
    "nxx_event_restoration",
    "nxx_clock_event_restoration",
    "nxx_outcome_upload_failure",
    "nxx_error_unauthenticated",
    "nxx_error_malformed",
    "nxx_error_cause",
];

/// Returns the functions that the inputs never call successfully. Timeouts are short, so a slow
/// machine may need several rounds.
pub fn unreached_functions(inputs: &[Vec<u8>]) -> Vec<&'static str> {
    let is_reached = |name: &str| {
        let count = count(Function::by_name(name));
        let call_count = count.call_count.load(Ordering::Relaxed);
        let succeeded = count.succeeded.load(Ordering::Relaxed);
        call_count > 0 && (succeeded > 0 || NEVER.contains(&name))
    };
    let mut unreached: Vec<&str> = FUNCTIONS.iter().map(|function| function.name).collect();
    for round in 1..20 {
        inputs.iter().for_each(|input| run(input));
        for number in 0..50 {
            run(&crate::seeds::bytes(1000 * round + number, 4000));
        }
        unreached.retain(|name| !is_reached(name));
        if unreached.is_empty() {
            break;
        }
    }
    unreached
}
