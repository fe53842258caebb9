//! Decoding and encoding errors.

use std::borrow::Cow;
use std::error::Error;
use std::fmt;

/// A protocol violation in a received frame. It ends the session (F-8).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    rule: &'static str,
    message: Cow<'static, str>,
    kind: ViolationKind,
    field: Option<Box<str>>,
}

/// The class of a violation, from which a server chooses its rejection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ViolationKind {
    /// A union holds a member that this protocol version lacks.
    UndeclaredMember,
    /// An enum holds a value that this protocol version lacks.
    UndeclaredValue,
    Invalid,
}

impl Violation {
    /// Creates a violation of a rule such as `F-4`.
    pub fn new(rule: &'static str, message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            rule,
            message: message.into(),
            kind: ViolationKind::Invalid,
            field: None,
        }
    }

    /// Creates a violation of F-4 by the value at `location`, which is `Table` or `Table.field`.
    pub(crate) fn of_value(kind: ViolationKind, location: &str, problem: &str) -> Self {
        Self {
            kind,
            field: location.split_once('.').map(|(_, field)| field.into()),
            ..Self::new("F-4", format!("{location} {problem}"))
        }
    }

    pub fn kind(&self) -> ViolationKind {
        self.kind
    }

    /// Returns the field whose value was refused, if the violation is about one.
    pub fn field(&self) -> Option<&str> {
        self.field.as_deref()
    }

    /// Returns the violated rule: `F-3` for a malformed frame, `F-4` for a value, `F-7` for a
    /// transfer part, or `R-2` for rows.
    pub fn rule(&self) -> &'static str {
        self.rule
    }

    pub fn message(&self) -> &str {
        &self.message
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} ({})", self.message, self.rule)
    }
}

impl Error for Violation {}

/// Keeps only the first line of the verifier's multi-line report (F-3).
impl From<flatbuffers::InvalidFlatbuffer> for Violation {
    fn from(problem: flatbuffers::InvalidFlatbuffer) -> Self {
        let text = problem.to_string();
        let first = text.lines().next().unwrap_or("unknown defect");
        Self::new("F-3", format!("a frame does not verify: {first}"))
    }
}

/// A message that must not be sent (F-6).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EncodeError {
    /// The frame would exceed `limit` bytes.
    TooLarge { limit: usize },
    /// A vector has more entries than a peer accepts.
    TooManyEntries { entries: usize, limit: usize },
    /// Tables would nest deeper than a peer accepts.
    TooDeep { limit: usize },
    /// The peer's protocol version cannot represent this value of the named type.
    NotInProtocol(&'static str),
    /// Only a Reply can be sent in parts.
    NotAReply,
    /// A batch needs at least one row.
    NoRows,
    /// Received rows could not be re-encoded.
    InvalidRows(Violation),
}

impl fmt::Display for EncodeError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLarge { limit } => write!(out, "the message is above {limit} bytes"),
            Self::TooManyEntries { entries, limit } => {
                write!(
                    out,
                    "a list has {entries} entries; at most {limit} can be sent"
                )
            }
            Self::TooDeep { limit } => {
                write!(
                    out,
                    "values nest deeper than a frame's limit of {limit} tables"
                )
            }
            Self::NotInProtocol(name) => {
                write!(
                    out,
                    "the peer's protocol version cannot represent this {name}"
                )
            }
            Self::NotAReply => write!(out, "only a reply can be sent in parts"),
            Self::NoRows => write!(out, "a batch needs at least one row"),
            Self::InvalidRows(problem) => write!(out, "the rows are malformed: {problem}"),
        }
    }
}

impl Error for EncodeError {}
