//! Generates arguments: usually plausible, otherwise anything that a host could pass.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use arbitrary::{Result, Unstructured};
use arrow_array::Array;
use nervix_wire::types::RowSchema;

use super::memory::{Memory, Pair, Stream};
use super::postconditions::Argument;
use super::table::Object;
use super::{Function, Harness, Override, Overrides, Param, TrackedHandle};
use crate::{generators, panics};

pub const STATEMENTS: &[&str] = &[
    "SHOW CLUSTER STATUS",
    "LIST DOMAINS",
    "CREATE SUBSCRIPTION s TO r",
    "CREATE SUBSCRIPTION t TO r WHERE id > 1 DELIVERY DROPPING",
    "CREATE SUBSCRIPTION u TO q",
    "CREATE SUBSCRIPTION v TO r WHERE id / (id - id) > id",
    "DROP RELAY q",
    "DELETE SUBSCRIPTION s",
    "ATTACH DOMAIN CLOCK",
    "DETACH DOMAIN CLOCK",
    "USE d",
    "USE p",
    "BEGIN",
    "COMMIT",
    "REVERT",
    "CREATE SCHEMA other (a U8); CREATE SCHEMA row (a U8)",
    "CREATE IF NOT EXISTS SCHEMA key (name STRING)",
    "START",
    "STOP",
    "DROP RELAY r",
    "SHOW EMITTERS",
    "DESCRIBE TRANSACTION",
    "SHOW TRANSACTIONS",
    "SHOW NONSENSE",
];

const CA_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/abi/ca.pem");

/// A call's raw arguments and the memory that backs them.
#[derive(Default)]
pub struct Arguments {
    pub passed: Vec<u64>,
    pub values: Vec<Argument>,
    /// An argument is invalid, so the call must fail.
    pub refused: bool,
    /// All required handles were available.
    pub complete: bool,
}

impl Arguments {
    /// The number given for a parameter.
    pub fn number(&self, function: &Function, name: &str) -> Option<u64> {
        let index = function.takes.iter().position(|(one, _)| *one == name)?;
        match self.values.get(index) {
            Some(Argument::Number(number)) => Some(*number),
            _ => None,
        }
    }

    /// The bytes given for a parameter.
    pub fn bytes(&self, function: &Function, name: &str) -> Option<&[u8]> {
        let index = function.takes.iter().position(|(one, _)| *one == name)?;
        match self.values.get(index) {
            Some(Argument::Read(memory)) => Some(memory.value()),
            _ => None,
        }
    }
}

impl Harness<'_> {
    /// Calls a function and returns whether it produced a result.
    pub fn call(
        &mut self,
        u: &mut Unstructured<'_>,
        function: &'static Function,
        overrides: &Overrides,
    ) -> Result<bool> {
        let mut arguments = Arguments {
            complete: true,
            ..Arguments::default()
        };
        if function.frees() {
            let Some((_, Param::Handle(object))) = function.takes.first() else {
                unreachable!("a free function takes a handle");
            };
            let is_candidate = |tracked: &TrackedHandle| tracked.object == *object && !tracked.lent;
            let candidates: Vec<usize> = (0..self.tracked.len())
                .filter(|index| is_candidate(&self.tracked[*index]))
                .collect();
            if candidates.is_empty() || u.ratio(1, 10)? {
                (function.call)(&[0]);
            } else {
                self.release(*u.choose(&candidates)?);
                super::count_call(function, true, true);
            }
            return Ok(true);
        }
        for (name, takes) in function.takes {
            let preset = overrides
                .iter()
                .find(|(override_name, _)| override_name == name);
            self.argument(
                u,
                function,
                (name, takes),
                preset.map(|(_, preset)| preset),
                &mut arguments,
            )?;
        }
        let in_runtime = self.randomize && function.blocks() && u.ratio(1, 50)?;
        let runtime_guard = in_runtime.then(|| runtime().enter());
        let timer = self.timer(u, function, &arguments)?;
        let started_at = Instant::now();
        let call = || (function.call)(&arguments.passed);
        let result = match function.takes(&Param::ArrowStream) {
            true => panics::tolerate(call),
            false => call(),
        };
        if function.blocks() {
            self.wait_budget = self.wait_budget.saturating_sub(started_at.elapsed());
        }
        drop(runtime_guard);
        if let Some(timer) = timer {
            timer.join().unwrap();
        }
        Ok(self.check_result(function, result, arguments))
    }

    /// Triggers the token of a call that would otherwise block forever.
    fn timer(
        &mut self,
        u: &mut Unstructured<'_>,
        function: &Function,
        arguments: &Arguments,
    ) -> Result<Option<std::thread::JoinHandle<()>>> {
        if !function.blocks() {
            return Ok(None);
        }
        let index = function
            .takes
            .iter()
            .position(|(_, takes)| matches!(takes, Param::Handle(Object::Cancel)));
        let Some(Argument::Handle(_, address)) =
            index.and_then(|index| arguments.values.get(index))
        else {
            return Ok(None);
        };
        let address = *address;
        let tracked = self
            .tracked
            .iter_mut()
            .find(|tracked| tracked.object == Object::Cancel && tracked.address == address);
        let Some(tracked) = tracked.filter(|tracked| !tracked.ends) else {
            return Ok(None);
        };
        tracked.ends = true;
        let wait = Duration::from_micros(u.int_in_range(0..=2000)?);
        let trigger = Function::by_name("nx_cancel_trigger").call;
        Ok(Some(std::thread::spawn(move || {
            std::thread::sleep(wait);
            trigger(&[address]);
        })))
    }

    /// Picks a random item, or the first in scripted mode.
    fn one<T: Clone>(&self, u: &mut Unstructured<'_>, from: &[T]) -> Result<T> {
        match self.randomize {
            true => Ok(u.choose(from)?.clone()),
            false => Ok(from[0].clone()),
        }
    }

    fn one_in(&self, u: &mut Unstructured<'_>, one_in: u8) -> Result<bool> {
        Ok(self.randomize && u.ratio(1, one_in)?)
    }

    fn argument(
        &mut self,
        u: &mut Unstructured<'_>,
        function: &'static Function,
        (name, takes): (&str, &Param),
        preset: Option<&Override<'_>>,
        arguments: &mut Arguments,
    ) -> Result<()> {
        let misalignment = usize::from(self.one_in(u, 8)?);
        let output = |harness: &Self, u: &mut Unstructured<'_>, width| -> Result<Memory> {
            Ok(match harness.one_in(u, 30)? {
                true => Memory::null(),
                false => Memory::output(width, misalignment),
            })
        };
        let argument = match takes {
            Param::Handle(object) => {
                let address = self.handle(u, function, *object)?;
                arguments.complete &= address != 0
                    || name == "cause"
                    || matches!(
                        object,
                        Object::Cancel | Object::ConnectOptions | Object::PrepareOptions
                    );
                arguments.passed.push(address);
                Argument::Handle(*object, address)
            }
            Param::HandleOut(object) => {
                let mut output = output(self, u, 8)?;
                arguments.passed.push(output.address());
                arguments.refused |= output.is_null();
                Argument::OutHandle(*object, output)
            }
            Param::Text => {
                let text = match preset {
                    Some(Override::Text(text)) => Some(text.to_vec()),
                    _ => self.text(u, function, name, arguments)?,
                };
                let mut text =
                    text.map_or_else(Memory::null, |text| Memory::with_bytes(&text, misalignment));
                let mut length = text.value().len() as u64;
                if self.one_in(u, 40)? {
                    arguments.refused = true;
                    length = u64::MAX - u64::from(u.arbitrary::<u8>()?);
                }
                arguments.passed.extend([text.address(), length]);
                Argument::Read(text)
            }
            Param::Read(width) => {
                let bytes = match preset {
                    Some(Override::Text(text)) => text.to_vec(),
                    _ => self.content(u, function, name, *width, arguments)?,
                };
                let mut memory = Memory::with_bytes(&bytes, misalignment);
                if self.one_in(u, 40)? {
                    memory = Memory::null();
                }
                arguments
                    .passed
                    .extend([memory.address(), (memory.value().len() / width) as u64]);
                Argument::Read(memory)
            }
            Param::Fill(width) => {
                let count = self.capacity(u, function, name, arguments)?;
                let mut memory = Memory::output(count * width, misalignment);
                if self.one_in(u, 20)? {
                    memory = Memory::null();
                }
                arguments.passed.extend([memory.address(), count as u64]);
                Argument::Filled(memory)
            }
            Param::Borrowed => {
                let (mut pointer, mut length) = (output(self, u, 8)?, output(self, u, 8)?);
                arguments
                    .passed
                    .extend([pointer.address(), length.address()]);
                Argument::Borrowed(pointer, length)
            }
            Param::Number => {
                let number = match preset {
                    Some(Override::Number(number)) => *number,
                    _ => self.number(u, function, name, arguments)?,
                };
                arguments.passed.push(number);
                Argument::Number(number)
            }
            Param::Output(width) => {
                let mut output = output(self, u, *width)?;
                arguments.passed.push(output.address());
                Argument::Output(output)
            }
            Param::OutEnum(values) => {
                let mut output = output(self, u, 4)?;
                arguments.passed.push(output.address());
                Argument::OutEnum(values, output)
            }
            Param::Pending => {
                let capacity = self.one(u, &[4, 0, 1, 100])?;
                let (mut submissions, mut resolved) =
                    (output(self, u, 8 * capacity)?, output(self, u, capacity)?);
                arguments.passed.extend([
                    submissions.address(),
                    resolved.address(),
                    capacity as u64,
                ]);
                Argument::Pending(submissions, resolved)
            }
            // The schema comes first and brings its array.
            Param::ArrowSchema => {
                let mut pair = Pair::empty();
                let pass_null = self.one_in(u, 8)?;
                arguments
                    .passed
                    .push(if pass_null { 0 } else { pair.schema() });
                Argument::Arrow(pair, !pass_null)
            }
            Param::ArrowArray => {
                let Some(Argument::Arrow(pair, _)) = arguments.values.last_mut() else {
                    unreachable!("a schema comes before its array");
                };
                let pass_null = self.randomize && u.ratio(1, 30)?;
                arguments
                    .passed
                    .push(if pass_null { 0 } else { pair.array() });
                arguments.refused |= pass_null;
                Argument::Number(u64::from(!pass_null))
            }
            Param::ArrowStream => {
                let mut stream = Stream::of(self.pair(u)?);
                arguments.passed.push(stream.address());
                Argument::Stream(stream)
            }
        };
        arguments.values.push(argument);
        Ok(())
    }

    fn handle(
        &mut self,
        u: &mut Unstructured<'_>,
        function: &Function,
        object: Object,
    ) -> Result<u64> {
        if object == Object::Cancel && function.blocks() {
            return self.token(u, function);
        }
        let has_type = |tracked: &&TrackedHandle| tracked.object == object;
        let candidates: Vec<u64> = self
            .tracked
            .iter()
            .filter(has_type)
            .map(|tracked| tracked.address)
            .collect();
        if candidates.is_empty() || self.one_in(u, 15)? {
            return Ok(0);
        }
        match self.randomize && u.arbitrary()? {
            true => Ok(*u.choose(&candidates)?),
            false => Ok(candidates[candidates.len() - 1]),
        }
    }

    /// Returns a token that expires soon, was triggered, or will be triggered by `timer`.
    fn token(&mut self, u: &mut Unstructured<'_>, function: &Function) -> Result<u64> {
        if self.randomize && u.ratio(1, 3)? {
            let is_usable_token = |tracked: &&TrackedHandle| {
                tracked.object == Object::Cancel
                    && (tracked.ends || !tracked.lent)
                    && !tracked.resumable
            };
            let candidates: Vec<u64> = self
                .tracked
                .iter()
                .filter(is_usable_token)
                .map(|tracked| tracked.address)
                .collect();
            if !candidates.is_empty() {
                return Ok(*u.choose(&candidates)?);
            }
        }
        let waits = function.name.contains("_next") || function.name.contains("_wait");
        let millis = match self.randomize {
            _ if self.wait_budget.is_zero() => 0,
            true if waits => u.int_in_range(0..=2)?,
            true => *u.choose(&[0, 1, 100, 100, 100])?,
            false if waits => self.wait_budget.as_millis().min(40) as u64,
            false => self.wait_budget.as_millis() as u64,
        };
        let mut token = Memory::output(8, 0);
        let error = (Function::by_name("nx_cancel_with_deadline").call)(&[millis, token.address()]);
        assert_eq!(error, 0);
        let mut tracked = TrackedHandle::new(Object::Cancel, token.number());
        tracked.ends = true;
        self.tracked.push(tracked);
        Ok(token.number())
    }

    fn text(
        &mut self,
        u: &mut Unstructured<'_>,
        function: &Function,
        name: &str,
        arguments: &Arguments,
    ) -> Result<Option<Vec<u8>>> {
        let to_byte_strings = |texts: &[&str]| -> Vec<Vec<u8>> {
            texts.iter().map(|text| text.as_bytes().to_vec()).collect()
        };
        let uri = self.node.uri();
        let (candidates, free) = match name {
            // None of these needs an external DNS lookup.
            "server" => (
                to_byte_strings(&[
                    uri,
                    &format!("{uri}/"),
                    "http://127.0.0.1:1",
                    "https://127.0.0.1:1",
                    "",
                    "127.0.0.1:1",
                    "http://",
                    "ftp://a",
                    "http://u:p@127.0.0.1:1",
                ]),
                false,
            ),
            "path" => (
                to_byte_strings(&[CA_FILE, "/", "/dev/null", "no such file", ""]),
                false,
            ),
            "domain" if function.name.contains("connect") => {
                (to_byte_strings(&["d", "p", "nowhere", ""]), true)
            }
            "domain" => (to_byte_strings(&["d", "p", "nowhere"]), true),
            "ingestor" => (to_byte_strings(&["i", "e", "r"]), true),
            "emitter" => (to_byte_strings(&["e", "i", "r"]), true),
            "query" | "script" => (to_byte_strings(STATEMENTS), true),
            "values" => (to_byte_strings(&["[]", "[]", "[1, \"a\"]"]), true),
            "input" => (
                to_byte_strings(&["SHOW ", "CREATE SUBSCRIPTION s TO ", "é", ""]),
                true,
            ),
            "name" => (to_byte_strings(&["id", "name", "x"]), true),
            "reason" | "event" => (to_byte_strings(&["no", ""]), true),
            "reference" => (vec![self.reference.clone()], true),
            "basis" => (vec![vec![1; 32]], true),
            "options" => (
                to_byte_strings(&[
                    "",
                    r#"{"cast":true}"#,
                    r#"{"format":"jsonl","ignore_extra":true}"#,
                    r#"{"format":"jsonl","cast":true,"epoch_unit":"s","timezone":3600}"#,
                    r#"{"partial":true,"null_values":[""],"max_rows":1}"#,
                ]),
                true,
            ),
            "block" => (
                to_byte_strings(&[
                    "id,name\r\n1e2,\"a\"\"b\"\n,2024-01-31T09:30:00.5+01:00",
                    r#"{"id":1,"name":{"duration":-1},"x":[1.5,"PT1S"]}"#,
                ]),
                true,
            ),
            "keys" => (to_byte_strings(&[r#"["id"]"#, r#"["id","ID","x"]"#]), true),
            // Host values: 7, [a decimal], and a model with a timestamp.
            "value" => (
                to_byte_strings(&[
                    "i\x07\0\0\0\0\0\0\0",
                    "[\x01\0\0\0\0\0\0\0Fs\x03\0\0\0\0\0\0\x001.5",
                    "MP{\x01\0\0\0\0\0\0\0s\x01\0\0\0\0\0\0\0aTIs\x02\0\0\0\0\0\0\0-1",
                ]),
                true,
            ),
            "ipc" => (vec![self.stream.clone()], true),
            // A packed row of `FIELDS`: 7, "a", true, null, ["b"], null and "".
            "row" | "packed" => (
                vec![b"\x07\0\0\0\x01\0\0\0a\x01\0\x01\0\0\0\x01\0\0\0b\0\0\0\0\0".to_vec()],
                true,
            ),
            "states" => (vec![self.content(u, function, name, 1, arguments)?], true),
            // The length matches the preceding offsets.
            "data" => {
                let end = arguments
                    .bytes(function, "offsets")
                    .and_then(|offsets| offsets.last_chunk());
                let end = end.map_or(0, |end| u64::from_ne_bytes(*end)).min(64);
                (vec![vec![b'x'; end as usize]], true)
            }
            "username" | "password" | "continuation" | "transaction" => {
                (to_byte_strings(&["a"]), true)
            }
            _ => panic!("{}: no generator for the text {name}", function.name),
        };
        let optional = matches!(name, "username" | "password" | "continuation")
            || (name == "domain" && function.name.contains("connect"));
        if optional && (!self.randomize || u.ratio(2, 3)?) || self.one_in(u, 20)? {
            return Ok(None);
        }
        let mut text = self.one(u, &candidates)?;
        if free && self.one_in(u, 6)? {
            match u.arbitrary()? {
                true => generators::damage(u, &mut text)?,
                false => {
                    let length = u.int_in_range(0..=20)?;
                    text = u.bytes(length)?.to_vec();
                }
            }
        }
        Ok(Some(text))
    }

    fn number(
        &mut self,
        u: &mut Unstructured<'_>,
        function: &Function,
        name: &str,
        arguments: &Arguments,
    ) -> Result<u64> {
        // No token ends the wait of a waker, so an arbitrary one would last for years.
        if self.one_in(u, 10)? && name != "wait_millis" {
            return u.arbitrary();
        }
        Ok(match name {
            "part" => self.one(u, &[1, 1, 2, 2, 0, 3])?,
            "type" => self.one(u, &(1..=17).collect::<Vec<_>>())?,
            "length" => self.one(u, &[0, 1, 2])?,
            "column" => self.one(u, &[0, 1, 2, 3, 4, 5, 6, 7])?,
            "index" => self.one(u, &[0, 0, 0, 1, 2, 3])?,
            "level" | "row" | "diagnostic" => self.one(u, &[0, 0, 1, 2])?,
            "rows" | "count" | "position" => self.one(u, &[0, 1, 2, 3])?,
            "batches" => self.one(u, &[4, 1, 0, 1024, 1025])?,
            "bytes" => self.one(u, &[1 << 20, 1 << 25, 1 << 18, 0])?,
            "wait_millis" => self.one(u, &[0, 1])?,
            "deadline_millis" => self.one(u, &[0, 1, 2])?,
            "millis" => self.one(u, &[20, 1, 0])?,
            "page_size" => self.one(u, &[1, 10, 100, 101])?,
            "cursor" => {
                let end = arguments.bytes(function, "input").map_or(0, <[u8]>::len) as u64;
                self.one(u, &[end, 0, 1])?
            }
            "submission" => match self.submissions.is_empty() {
                true => 0,
                false => self.one(u, &self.submissions)?,
            },
            "generation" => self.generation,
            "key" => 1,
            "after" | "tag" | "taken" => self.one(u, &[0, 1, 2])?,
            "batch" => self.one(u, &[1, 2, 0])?,
            "linger_nanos" => self.one(u, &[u64::MAX, 1_000_000, 0])?,
            "batch_rows" | "buffer_batches" => self.one(u, &[4, 1, 0])?,
            "ordered" | "reopen" | "overfill" | "handled" | "settled" => self.one(u, &[0, 1])?,
            "nullable" | "sensitive" | "cast" | "closes" => self.one(u, &[0, 1])?,
            "utc" | "event" | "target" | "center" => {
                let now = std::time::SystemTime::UNIX_EPOCH
                    .elapsed()
                    .map_or(0, |now| now.as_nanos() as u64);
                match self.randomize {
                    true => now.wrapping_add_signed(u.int_in_range(-5_000_000..=5_000_000)?),
                    false => now,
                }
            }
            _ => panic!("{}: no generator for the number {name}", function.name),
        })
    }

    /// The number of cells that the call's buffers cover.
    fn cells(&self, function: &Function, arguments: &Arguments) -> usize {
        let Some(Argument::Handle(object, address)) = arguments.values.first() else {
            return 0;
        };
        let number = |name| arguments.number(function, name);
        match object {
            _ if *address == 0 => 0,
            Object::Event if number("part") == Some(2) => 1,
            Object::Event => (Function::by_name("nx_event_row_count").call)(&[*address]) as usize,
            Object::Batch => {
                let mut cells = Memory::output(8, 0);
                let (column, level) = (number("column").unwrap_or(0), number("level").unwrap_or(0));
                let error = (Function::by_name("nx_batch_cells").call)(&[
                    *address,
                    column,
                    level,
                    cells.address(),
                ]);
                (Function::by_name("nx_error_free").call)(&[error]);
                if error == 0 {
                    cells.number() as usize
                } else {
                    0
                }
            }
            Object::BatchBuilder => {
                let tracked = self
                    .tracked
                    .iter()
                    .find(|tracked| tracked.address == *address);
                tracked.map_or(0, |tracked| tracked.rows as usize)
            }
            _ => 0,
        }
    }

    /// Chooses the capacity of an output buffer.
    fn capacity(
        &mut self,
        u: &mut Unstructured<'_>,
        function: &Function,
        name: &str,
        arguments: &Arguments,
    ) -> Result<usize> {
        let cells = self.cells(function, arguments);
        if self.one_in(u, 6)? {
            return u.int_in_range(0..=40);
        }
        Ok(match name {
            "states" => cells,
            "offsets" => cells + 1,
            "values" => cells * self.one(u, &[1, 2, 4, 8])?,
            "data" => self.one(u, &[256, 0, 3])?,
            "domain" => self.one(u, &[40, 0, 1])?,
            "keys" => self.one(u, &[8, 0, 1])?,
            _ => panic!("{}: no generator for the buffer {name}", function.name),
        })
    }

    /// Generates the content of a builder's input buffer.
    fn content(
        &mut self,
        u: &mut Unstructured<'_>,
        function: &Function,
        name: &str,
        width: usize,
        arguments: &Arguments,
    ) -> Result<Vec<u8>> {
        let mut cells = self.cells(function, arguments).min(50);
        if self.one_in(u, 4)? {
            cells = u.int_in_range(0..=6)?;
        }
        Ok(match name {
            "states" => (0..cells)
                .map(|_| u.int_in_range(1..=2))
                .collect::<Result<_>>()?,
            "offsets" => {
                let mut end = u64::from(self.one_in(u, 30)?);
                let mut all = end.to_ne_bytes().to_vec();
                for _ in 0..cells {
                    end = match self.one_in(u, 30)? {
                        true => u.arbitrary()?,
                        false => end.wrapping_add(u.int_in_range(0..=2)?),
                    };
                    all.extend(end.to_ne_bytes());
                }
                all
            }
            "values" => {
                let mut values = vec![0; cells * self.one(u, &[1, 2, 4, 8])?];
                u.fill_buffer(&mut values)?;
                if u.arbitrary()? {
                    values.iter_mut().for_each(|value| *value &= 1);
                }
                values
            }
            _ => panic!(
                "{}: no generator for the content of {name} ({width} wide)",
                function.name
            ),
        })
    }

    /// Input for `nxx_batch_from_stream`: the last rows read, a slice, other rows or corrupt data.
    fn pair(&mut self, u: &mut Unstructured<'_>) -> Result<Pair> {
        let mut rows = self.rows.clone();
        if rows.is_none() || self.one_in(u, 4)? {
            let schema = RowSchema {
                fields: generators::fields(u, false)?,
                branch: None,
            };
            rows = Some(generators::batch(u, &schema.into())?.to_arrow().unwrap());
        }
        let mut rows = rows.unwrap();
        if self.one_in(u, 3)? {
            let offset = u.int_in_range(0..=rows.len())?;
            let length = u.int_in_range(0..=rows.len() - offset)?;
            rows = rows.slice(offset, length);
        }
        let mut pair = Pair::of(&rows);
        if self.one_in(u, 4)? {
            pair.corrupt(u)?;
        }
        Ok(pair)
    }
}

/// A runtime for a thread to drive while it calls the library.
fn runtime() -> &'static tokio::runtime::Runtime {
    static RUNTIME: OnceLock<tokio::runtime::Runtime> = OnceLock::new();
    RUNTIME.get_or_init(|| {
        tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap()
    })
}
