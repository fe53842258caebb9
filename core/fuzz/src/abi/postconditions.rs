//! Postconditions of every C API call.

use super::arguments::Arguments;
use super::memory::{Memory, Pair, Stream};
use super::table::{Object, FUNCTIONS};
use super::{count_call, Function, Harness, Param, Returns, TrackedHandle};

/// The storage behind an argument.
pub enum Argument {
    Handle(Object, u64),
    /// An output handle.
    OutHandle(Object, Memory),
    Read(Memory),
    Filled(Memory),
    /// An output pointer and length.
    Borrowed(Memory, Memory),
    Number(u64),
    Output(Memory),
    OutEnum(&'static [i32], Memory),
    Pending(Memory, Memory),
    /// Structures, and whether the schema is passed.
    Arrow(Pair, bool),
    Stream(Box<Stream>),
}

/// Functions that may succeed with a NULL result.
const MAY_BE_NULL: [&str; 7] = [
    "nxx_flush_read",
    "nx_session_domain_clock",
    "nx_producer_release",
    "nxx_subscription_peek",
    "nxx_subscription_peek_rows",
    "nxx_clock_read",
    "nxx_clock_next",
];

/// Outputs that a successful call may leave unwritten, depending on another output.
const CONDITIONAL: [&str; 5] = [
    "start",
    "end",
    "earliest_center",
    "latest_center",
    "refusal",
];

const REJECTED: u64 = 5;

/// Checks an error, and returns whether it has a reference and a refusal.
fn read_error(error: u64) -> (bool, bool) {
    let call = |name, arguments: &[u64]| (Function::by_name(name).call)(arguments);
    let kind = call("nx_error_kind_of", &[error]);
    assert!((1..=13).contains(&kind), "the kind of an error is {kind}");
    let (mut text, mut length) = (Memory::output(8, 0), Memory::output(8, 0));
    call(
        "nx_error_message",
        &[error, text.address(), length.address()],
    );
    // SAFETY: the message is borrowed from the error, which is not freed yet.
    let message =
        unsafe { std::slice::from_raw_parts(text.number() as *const u8, length.number() as usize) };
    let message = std::str::from_utf8(message).expect("a message is UTF-8");
    assert!(
        !message.is_empty() && !message.contains(char::is_control),
        "{message:?}"
    );
    assert!(!message.contains("a bug in the library"), "{message}");
    let mut refusal = Memory::output(4, 0);
    let has_refusal = call("nx_error_open_refusal", &[error, refusal.address()]) != 0;
    assert_eq!(has_refusal, !refusal.is_untouched());
    assert!(!has_refusal || kind == REJECTED && (1..=11).contains(&refusal.number()));
    let has_reference = call(
        "nx_error_execution_reference",
        &[error, text.address(), length.address()],
    ) != 0;
    assert!(!has_reference || (1..=128).contains(&length.number()));
    (has_reference, has_refusal)
}

/// Whether the object is reference-counted, so that its address may be returned repeatedly.
fn is_counted(object: Object) -> bool {
    let mut functions = FUNCTIONS.iter();
    object == Object::Schema
        || functions.any(|function| function.retains() && function.takes(&Param::Handle(object)))
}

impl Harness<'_> {
    /// Takes a new reference to an object.
    fn take(&mut self, object: Object, address: u64) -> &mut TrackedHandle {
        self.last = Some(object);
        let is_known = |tracked: &TrackedHandle| {
            tracked.object == object && tracked.address == address && !tracked.lent
        };
        let mut taken = TrackedHandle::new(object, address);
        if let Some(index) = self.tracked.iter().position(is_known) {
            assert!(is_counted(object), "{object:?} handed out twice");
            taken = self.tracked.remove(index);
            taken.references += 1;
        }
        self.tracked.push(taken);
        self.tracked.last_mut().unwrap()
    }

    /// Checks the postconditions and returns whether the call produced a result.
    pub fn check_result(
        &mut self,
        function: &'static Function,
        result: u64,
        arguments: Arguments,
    ) -> bool {
        let complete = arguments.complete;
        let owner = match arguments.values.first() {
            Some(Argument::Handle(_, address)) => *address,
            _ => 0,
        };
        let succeeded = match &function.returns {
            Returns::Error => {
                assert!(
                    result != 0 || !arguments.refused,
                    "{} accepted an invalid argument",
                    function.name
                );
                result == 0
            }
            Returns::Bool => result != 0,
            Returns::OneOf(values) => {
                let number = result as i32;
                let is_known = values.contains(&number);
                let null_handle = matches!(arguments.values.first(), Some(Argument::Handle(_, 0)));
                assert!(
                    if null_handle { number == 0 } else { is_known },
                    "{} returns {number}",
                    function.name
                );
                complete
            }
            Returns::Handle(object) => {
                if function.retains() {
                    assert_eq!(result, owner, "{}", function.name);
                } else {
                    assert_ne!(result, 0, "{}", function.name);
                }
                if result != 0 {
                    let object = *object;
                    self.take(object, result);
                }
                complete
            }
            Returns::Nothing | Returns::Number => complete,
        };
        if matches!(function.returns, Returns::Error) && !succeeded {
            self.check_failure(function, result, &arguments);
        }
        if function.name == "nx_cancel_trigger" {
            self.tracked
                .iter_mut()
                .filter(|tracked| tracked.address == owner)
                .for_each(|tracked| tracked.ends = true);
        }
        count_call(function, complete, complete && succeeded);
        let fails = matches!(function.returns, Returns::Error | Returns::Bool) && !succeeded;
        let rows = arguments.number(function, "rows");
        let millis = arguments.number(function, "deadline_millis");
        let mut texts = Vec::new();
        for ((name, _), generators) in function.takes.iter().zip(arguments.values) {
            match generators {
                Argument::OutHandle(object, output) => {
                    assert!(
                        !fails || output.is_untouched(),
                        "{} fails and writes {name}",
                        function.name
                    );
                    if fails || output.is_null() {
                        continue;
                    }
                    match output.number() {
                        0 => assert!(
                            MAY_BE_NULL.contains(&function.name),
                            "{} hands out NULL",
                            function.name
                        ),
                        address => {
                            let tracked = self.take(object, address);
                            tracked.resumable = function.name == "nxx_cancel_with_waker";
                            tracked.rows = rows.unwrap_or(0);
                            tracked.ends = millis.is_some_and(|millis| millis <= 5);
                        }
                    }
                }
                Argument::Filled(output) => {
                    assert!(
                        !fails || output.is_untouched(),
                        "{} fails and writes {name}",
                        function.name
                    );
                }
                Argument::Borrowed(pointer, length) => {
                    let untouched = pointer.is_untouched() && length.is_untouched();
                    assert!(
                        !fails || untouched,
                        "{} fails and writes {name}",
                        function.name
                    );
                    if !fails && !pointer.is_null() && !length.is_null() {
                        self.borrowed(function, name, owner, pointer.number(), length.number());
                    }
                }
                Argument::Output(output) => self.check_written(function, name, &output, fails),
                Argument::OutEnum(values, output) => {
                    self.check_written(function, name, &output, fails || owner == 0);
                    let is_known = values.contains(&(output.number() as u32 as i32));
                    assert!(
                        is_known || output.is_untouched(),
                        "{} writes {} to {name}",
                        function.name,
                        output.number()
                    );
                }
                Argument::Pending(submissions, resolved) => {
                    assert!(!fails || submissions.is_untouched() && resolved.is_untouched());
                }
                Argument::Arrow(mut pair, _) if fails => {
                    assert!(pair.is_consumed(), "{} fails and exports", function.name)
                }
                Argument::Arrow(pair, with_schema) => {
                    if let Some(rows) = pair.import(with_schema) {
                        self.rows = Some(rows);
                    }
                }
                // The stream is consumed even on failure.
                Argument::Stream(stream) => {
                    assert!(stream.is_consumed(), "a stream is left to the host")
                }
                // A borrowed output may point into this input.
                Argument::Read(text) => texts.push(text),
                Argument::Handle(..) | Argument::Number(_) => {}
            }
        }
        complete && succeeded
    }

    fn check_failure(&mut self, function: &Function, error: u64, arguments: &Arguments) {
        let (has_reference, has_refusal) = read_error(error);
        let name = function.name;
        if let ("nx_session_execute", [_, Argument::Handle(_, execution), ..]) =
            (name, arguments.values.as_slice())
        {
            assert!(
                has_reference || *execution == 0,
                "an execute fails without its reference"
            );
        }
        let opens = ["nx_session_open_ingestor", "nx_session_subscribe_emitter"].contains(&name);
        assert!(opens || !has_refusal, "{name} is refused like an open");
        let is_error = |tracked: &TrackedHandle| tracked.object == Object::Error;
        if self
            .tracked
            .iter()
            .filter(|tracked| is_error(tracked))
            .count()
            > 4
        {
            let oldest = self.tracked.iter().position(is_error).unwrap();
            self.release(oldest);
        }
        self.take(Object::Error, error);
    }

    fn check_written(&mut self, function: &Function, name: &str, output: &Memory, fails: bool) {
        if output.is_null() {
            return;
        }
        // The required length is reported even on failure.
        assert!(
            !fails || output.is_untouched() || name == "data_len",
            "{} fails and writes {name}",
            function.name
        );
        if fails {
            return;
        }
        let required = matches!(function.returns, Returns::Error) && !CONDITIONAL.contains(&name);
        assert!(
            !required || !output.is_untouched(),
            "{} succeeds and leaves {name}",
            function.name
        );
        if output.value().len() == 1 && !output.is_untouched() {
            assert!(
                output.number() <= 1,
                "{} writes {} to {name}",
                function.name,
                output.number()
            );
        }
        match name {
            "submission" => self.submissions.insert(0, output.number()),
            "generation" => self.generation = output.number(),
            _ => {}
        }
    }

    /// Copies a borrowed slice for later comparison.
    fn borrowed(&mut self, function: &Function, name: &str, owner: u64, address: u64, length: u64) {
        // An infallible call may return an empty slice for a NULL handle.
        // SAFETY: the library guarantees that `length` bytes are readable.
        let bytes = match length {
            0 => &[],
            length => unsafe { std::slice::from_raw_parts(address as *const u8, length as usize) },
        };
        let of_delivery = function.name.starts_with("nx_delivery_");
        let exact_length = match name {
            "digest" | "fingerprint" | "basis" => Some(32),
            "identity" => Some(16),
            "reference" if of_delivery => Some(16),
            _ => None,
        };
        if let (Some(exact_length), true) = (exact_length, owner != 0) {
            assert_eq!(length, exact_length, "{} lends {name}", function.name);
        }
        let is_text = exact_length.is_none() && !["ipc", "frame", "value"].contains(&name);
        assert!(
            !is_text || std::str::from_utf8(bytes).is_ok(),
            "{}: {name} is not UTF-8",
            function.name
        );
        match name {
            "ipc" => self.stream = bytes.to_vec(),
            "reference" if !of_delivery => self.reference = bytes.to_vec(),
            _ => {}
        }
        if let Some(tracked) = self
            .tracked
            .iter_mut()
            .find(|tracked| tracked.address == owner)
        {
            if tracked.borrowed.len() < 8 {
                tracked.borrowed.push((address as usize, bytes.to_vec()));
            }
        }
    }
}
