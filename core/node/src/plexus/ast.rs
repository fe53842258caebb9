//! The syntax tree. Equality ignores spans, so a statement equals its printed and reparsed form.

use super::Span;

/// A name, in lower case.
#[derive(Debug, Clone)]
pub(crate) struct Name {
    pub text: String,
    pub span: Span,
}

impl PartialEq for Name {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Name {}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scalar {
    U8,
    I8,
    U16,
    I16,
    U32,
    I32,
    U64,
    I64,
    F32,
    F64,
    Bool,
    String,
    Bytes,
    Datetime,
    Duration,
}

impl Scalar {
    pub(crate) const ALL: [Scalar; 15] = [
        Scalar::U8,
        Scalar::I8,
        Scalar::U16,
        Scalar::I16,
        Scalar::U32,
        Scalar::I32,
        Scalar::U64,
        Scalar::I64,
        Scalar::F32,
        Scalar::F64,
        Scalar::Bool,
        Scalar::String,
        Scalar::Bytes,
        Scalar::Datetime,
        Scalar::Duration,
    ];

    pub(crate) fn keyword(self) -> &'static str {
        match self {
            Scalar::U8 => "U8",
            Scalar::I8 => "I8",
            Scalar::U16 => "U16",
            Scalar::I16 => "I16",
            Scalar::U32 => "U32",
            Scalar::I32 => "I32",
            Scalar::U64 => "U64",
            Scalar::I64 => "I64",
            Scalar::F32 => "F32",
            Scalar::F64 => "F64",
            Scalar::Bool => "BOOL",
            Scalar::String => "STRING",
            Scalar::Bytes => "BYTES",
            Scalar::Datetime => "DATETIME",
            Scalar::Duration => "DURATION",
        }
    }

    /// Returns the Arrow spelling, which AS accepts but a schema does not.
    pub(crate) fn arrow_name(self) -> Option<&'static str> {
        Some(match self {
            Scalar::U8 => "UINT8",
            Scalar::I8 => "INT8",
            Scalar::U16 => "UINT16",
            Scalar::I16 => "INT16",
            Scalar::U32 => "UINT32",
            Scalar::I32 => "INT32",
            Scalar::U64 => "UINT64",
            Scalar::I64 => "INT64",
            Scalar::F32 => "FLOAT32",
            Scalar::F64 => "FLOAT64",
            Scalar::Bool => "BOOLEAN",
            Scalar::String => "UTF8",
            Scalar::Bytes | Scalar::Datetime | Scalar::Duration => return None,
        })
    }
}

/// `ARRAY<T, D1, D2>` is a fixed list of D1 fixed lists of D2.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FieldType {
    Scalar(Scalar),
    FixedList {
        element: Box<FieldType>,
        length: u32,
    },
    List(Box<FieldType>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Field {
    pub name: Name,
    pub field_type: FieldType,
    pub optional: bool,
    pub sensitive: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Schema {
    pub name: Name,
    pub fields: Vec<Field>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Branch {
    pub name: Name,
    pub schema: Name,
    pub ttl_nanos: u64,
    pub partitions: Option<u64>,
    pub inherits_partitions: bool,
    pub max_instances: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Relay {
    pub name: Name,
    pub schema: Name,
    /// None: unbranched.
    pub branch: Option<Name>,
    pub capacity: Option<u64>,
    /// Whether the last row of each branch is stored.
    pub materialized: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Window {
    Sequential,
    Parallel(u64),
}

impl Window {
    /// Returns the most batches in process at once.
    pub(crate) fn size(self) -> u64 {
        match self {
            Self::Sequential => 1,
            Self::Parallel(max) => max,
        }
    }
}

/// `MODE ACK …`: how much may be unacknowledged at once, for how long, and how retries wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AckMode {
    pub window: Window,
    pub ack_timeout_nanos: u64,
    pub backoff_nanos: u64,
    pub max_backoff_nanos: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Timestamp {
    Now,
    At(Name),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Inherit {
    All { except: Vec<Name> },
    Fields(Vec<Name>),
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Assignment {
    pub target: Name,
    pub value: Expr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flush {
    Immediate,
    Each { every_nanos: u64, max_bytes: u64 },
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum MessageError {
    Log,
    Ignore,
    SendTo { relay: Name, set: Vec<Assignment> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GeneralError {
    Log,
    Ignore,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Branching {
    pub branch: Name,
    pub set: Vec<Assignment>,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Ingestor {
    pub name: Name,
    pub schema: Name,
    pub mode: AckMode,
    pub timestamp: Option<Timestamp>,
    pub routes: Vec<Route>,
    pub general_error: GeneralError,
}

/// One `TO relay …` of an ingestor.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Route {
    pub relay: Name,
    pub inherit: Option<Inherit>,
    pub set: Vec<Assignment>,
    pub branching: Option<Branching>,
    pub filter: Option<Expr>,
    pub flush: Flush,
    pub message_error: MessageError,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Emitter {
    pub name: Name,
    pub attached: bool,
    pub relays: Vec<Name>,
    pub schema: Name,
    pub mode: AckMode,
    pub inherit: Option<Inherit>,
    pub set: Vec<Assignment>,
    pub filter: Option<Expr>,
    pub max_messages: u64,
    pub max_bytes: u64,
    pub flush: Flush,
    pub message_error: MessageError,
    pub general_error: GeneralError,
}

/// An object declared in a domain.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Model {
    Schema(Schema),
    Branch(Branch),
    Relay(Relay),
    Ingestor(Box<Ingestor>),
    Emitter(Box<Emitter>),
    Resource(Name),
}

/// The kind of a named object. Each kind has its own namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Kind {
    Domain,
    Schema,
    Branch,
    Relay,
    Ingestor,
    Emitter,
    Resource,
}

impl Relay {
    /// The number of batches that the relay holds.
    pub(crate) fn capacity(&self) -> u64 {
        self.capacity.unwrap_or(1)
    }
}

impl Kind {
    pub(crate) fn keyword(self) -> &'static str {
        match self {
            Kind::Domain => "DOMAIN",
            Kind::Schema => "SCHEMA",
            Kind::Branch => "BRANCH",
            Kind::Relay => "RELAY",
            Kind::Ingestor => "INGESTOR",
            Kind::Emitter => "EMITTER",
            Kind::Resource => "RESOURCE",
        }
    }

    /// Returns the name used in messages.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Kind::Domain => "domain",
            Kind::Schema => "schema",
            Kind::Branch => "branch",
            Kind::Relay => "relay",
            Kind::Ingestor => "ingestor",
            Kind::Emitter => "emitter",
            Kind::Resource => "resource",
        }
    }
}

impl Model {
    pub(crate) fn kind(&self) -> Kind {
        match self {
            Model::Schema(_) => Kind::Schema,
            Model::Branch(_) => Kind::Branch,
            Model::Relay(_) => Kind::Relay,
            Model::Ingestor(_) => Kind::Ingestor,
            Model::Emitter(_) => Kind::Emitter,
            Model::Resource(_) => Kind::Resource,
        }
    }

    pub(crate) fn name(&self) -> &Name {
        match self {
            Model::Schema(model) => &model.name,
            Model::Branch(model) => &model.name,
            Model::Relay(model) => &model.name,
            Model::Ingestor(model) => &model.name,
            Model::Emitter(model) => &model.name,
            Model::Resource(name) => name,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    Unpaced,
    Paced { period_nanos: u64, skew_nanos: u64 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartAt {
    Now,
    Instant(i64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RelayChange {
    Schema(Name),
    Unbranched,
    BranchedBy(Name),
    Capacity(u64),
    Materialized(bool),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SchemaChange {
    Add(Field),
    Drop(Name),
    Rename(Name, Name),
    Type(Name, FieldType),
    Optional(Name, bool),
    Sensitive(Name, bool),
}

/// Which branches of a relay are shown.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Branches {
    All,
    Unbranched,
    Key(Vec<Assignment>),
}

/// `SHOW RELAY r MATERIALIZED STATE …`
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ShowState {
    pub relay: Name,
    pub branches: Branches,
    pub limit: Option<u64>,
    /// The previous page's continuation. Requires a limit.
    pub after: Option<String>,
    pub json: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeliveryMode {
    Blocking,
    Dropping,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Subscription {
    pub name: Name,
    pub relay: Name,
    pub delivery: DeliveryMode,
    /// The share of relay batches delivered, from 0 to 1.
    pub sample_rate: Option<f64>,
    pub filter: Option<Expr>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BackupScope {
    Cluster,
    /// Defaults to the selected domain.
    Domain(Option<Name>),
}

/// How a backup captures a running domain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cut {
    Paused { timeout: Option<u64> },
    WithoutPause,
    WithoutState,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RestoreScope {
    Cluster,
    Domain { name: Name, rename: Option<Name> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExistingUser {
    Fail,
    Skip,
    Replace,
}

/// The data that a restore omits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Omitted {
    State,
    SourceOffsets,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Statement {
    CreateDomain {
        if_not_exists: bool,
        name: Name,
        pace: Pace,
    },
    CreateModel {
        if_not_exists: bool,
        model: Model,
    },
    Drop {
        kind: Kind,
        name: Name,
    },
    AlterRelay {
        name: Name,
        changes: Vec<RelayChange>,
    },
    AlterSchema {
        name: Name,
        changes: Vec<SchemaChange>,
    },
    Use {
        domain: Name,
    },
    ListDomains,
    Start {
        origin: Option<StartAt>,
        rate: Option<f64>,
    },
    Stop {
        limit: Option<StopLimit>,
    },
    ShowCreate {
        kind: Kind,
        name: Name,
    },
    ShowClusterStatus,
    ShowIngestors,
    ShowEmitters,
    ShowState(ShowState),
    ShowTransactions,
    /// The domain defaults to the selected one.
    DescribeDomain,
    Describe {
        kind: Kind,
        name: Name,
    },
    DescribeTransaction {
        id: Option<String>,
        operation: Option<u64>,
    },
    Begin,
    Commit,
    Revert,
    CreateSubscription(Subscription),
    DeleteSubscription {
        name: Name,
    },
    AttachDomainClock,
    DetachDomainClock,
    UploadResource {
        name: Name,
        directory: String,
    },
    Backup {
        scope: BackupScope,
        path: String,
        resources: bool,
        cut: Cut,
    },
    Restore {
        scope: RestoreScope,
        path: String,
        resume: bool,
        existing_user: ExistingUser,
        dry_run: bool,
        without: Option<Omitted>,
    },
}

/// Where a field is looked up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Bare,
    Input,
    Message,
    Output,
    Error,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Function {
    Coalesce,
    HexDecode,
    IsNull,
    LeakSensitive,
    Lower,
    Now,
    Trim,
    Upper,
}

impl Function {
    pub(crate) const ALL: [Self; 8] = [
        Self::Coalesce,
        Self::HexDecode,
        Self::IsNull,
        Self::LeakSensitive,
        Self::Lower,
        Self::Now,
        Self::Trim,
        Self::Upper,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Coalesce => "coalesce",
            Self::HexDecode => "hex_decode",
            Self::IsNull => "is_null",
            Self::LeakSensitive => "leak_sensitive",
            Self::Lower => "lower",
            Self::Now => "now",
            Self::Trim => "trim",
            Self::Upper => "upper",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BinaryOp {
    Equal,
    NotEqual,
    Less,
    LessEqual,
    Greater,
    GreaterEqual,
    Distinct,
    NotDistinct,
    Add,
    Subtract,
    Multiply,
    Divide,
}

impl BinaryOp {
    pub(crate) fn text(self) -> &'static str {
        match self {
            BinaryOp::Equal => "=",
            BinaryOp::NotEqual => "!=",
            BinaryOp::Less => "<",
            BinaryOp::LessEqual => "<=",
            BinaryOp::Greater => ">",
            BinaryOp::GreaterEqual => ">=",
            BinaryOp::Distinct => "IS DISTINCT FROM",
            BinaryOp::NotDistinct => "IS NOT DISTINCT FROM",
            BinaryOp::Add => "+",
            BinaryOp::Subtract => "-",
            BinaryOp::Multiply => "*",
            BinaryOp::Divide => "/",
        }
    }

    pub(crate) fn is_comparison(self) -> bool {
        !matches!(
            self,
            Self::Add | Self::Subtract | Self::Multiply | Self::Divide
        )
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ExprKind {
    Null,
    Bool(bool),
    Integer(i64),
    Float(f64),
    Text(String),
    /// In nanoseconds. A sign before it is an operator.
    Duration(u64),
    Field {
        source: Source,
        name: String,
    },
    Call {
        function: Function,
        arguments: Vec<Expr>,
    },
    Cast {
        operand: Box<Expr>,
        to: Scalar,
    },
    /// Two operands or more, all at one level.
    And(Vec<Expr>),
    Or(Vec<Expr>),
    Not(Box<Expr>),
    Negate(Box<Expr>),
    In {
        operand: Box<Expr>,
        items: Vec<Expr>,
        negated: bool,
    },
    Between {
        /// The value, its lower bound and its upper bound.
        operands: Box<[Expr; 3]>,
        negated: bool,
    },
    Binary {
        op: BinaryOp,
        left: Box<Expr>,
        right: Box<Expr>,
    },
}

#[derive(Debug, Clone)]
pub(crate) struct Expr {
    pub kind: ExprKind,
    pub span: Span,
}

impl Expr {
    /// Returns the direct subexpressions, in source order.
    pub(crate) fn operands(&self) -> Vec<&Expr> {
        match &self.kind {
            ExprKind::And(all) | ExprKind::Or(all) | ExprKind::Call { arguments: all, .. } => {
                all.iter().collect()
            }
            ExprKind::Not(operand) | ExprKind::Negate(operand) | ExprKind::Cast { operand, .. } => {
                vec![operand]
            }
            ExprKind::In { operand, items, .. } => {
                std::iter::once(&**operand).chain(items).collect()
            }
            ExprKind::Between { operands, .. } => operands.iter().collect(),
            ExprKind::Binary { left, right, .. } => vec![left, right],
            _ => Vec::new(),
        }
    }
}

impl PartialEq for Expr {
    fn eq(&self, other: &Self) -> bool {
        self.kind == other.kind
    }
}

/// The action STOP takes if the domain has not drained after this many nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopLimit {
    Enforce(u64),
    Cancel(u64),
}
