//! The parts of Plexus that the loopback node does not support, by their first words.

use super::{ErrorKind, Span, SyntaxError};

/// Whole statements, looked up where a statement begins.
pub(crate) const STATEMENTS: &[&str] = &[
    "ALTER BRANCH",
    "ALTER CLIENT",
    "ALTER CLUSTER",
    "ALTER DOMAIN",
    "ALTER EMITTER",
    "ALTER INGESTOR",
    "ALTER PARAMETRIZER",
    "DESCRIBE BACKUP",
    "DESCRIBE LICENSE",
    "DESCRIBE RELOCATION",
    "ACTIVATE LICENSE",
    "CORDON",
    "DRAIN",
    "DROP NODE",
    "RELOCATE",
    "RESET WASM PROCESSOR",
    "UNCORDON",
    "REBIND RESOURCE",
    "SET LABELS",
    "SHOW LABELS",
    "SHOW NODES",
    "SHOW PLACEMENTS",
    "SHOW UDFS",
];

/// Kinds of models. Completion offers them, as a server does.
pub(crate) const MODELS: &[&str] = &[
    "CLIENT",
    "CODEC",
    "CORRELATOR",
    "DEDUPLICATOR",
    "ENDPOINT",
    "GENERATOR",
    "HASH MAP",
    "INFERENCER",
    "JUNCTION",
    "PLACEMENT",
    "REINGESTOR",
    "REORDERER",
    "SIGNALING PROTOCOL",
    "UDF",
    "VHOST",
    "WASM PROCESSOR",
    "WINDOW PROCESSOR",
    "WIRE AVRO SCHEMA",
    "WIRE CBOR SCHEMA",
    "WIRE JSON SCHEMA",
];

/// Other keywords, checked with `MODELS` only after a syntax error, because they are valid names.
pub(crate) const PARTS: &[&str] = &[
    "LOOKUP",
    "USER",
    // Sources and sinks.
    "HTTP",
    "ICEBERG",
    "KAFKA",
    "MQTT",
    "NATS",
    "PROMETHEUS",
    "PULSAR",
    "RABBITMQ",
    "REDIS",
    "SQS",
    "SYSLOG",
    "WEBSOCKETS",
    "ZEROMQ",
    // Clauses and types.
    "FILTER WHERE",
    "FORMAT",
    "GIVE UP AFTER",
    "COLLECT FOR",
    "INVOKE",
    "LEAK SENSITIVE",
    "USING MATERIALIZED STATE",
];

/// Expressions, looked up where an operand begins.
pub(crate) const EXPRESSIONS: &[&str] = &[
    "CASE",
    "IF",
    "JSON_EXISTS",
    "JSON_VALUE",
    "TRY_CAST",
    "TRY_JSON_VALUE",
    "UDF",
];

/// Words that end an expression when they follow an operand outside all brackets.
pub(crate) const AFTER_EXPRESSIONS: &[&str] = &[
    "ATTACHED",
    "BATCH",
    "BRANCHED",
    "COLLECT",
    "DETACHED",
    "FLUSH",
    "INVOKE",
    "ON",
    "TO",
    "UNBRANCHED",
    "USING",
    "WHERE",
];

/// Returns the error that refuses an unsupported feature.
pub(crate) fn error(feature: &str, span: Span) -> SyntaxError {
    SyntaxError {
        message: format!(
            "the loopback node does not support {feature}; try this on a Nervix server"
        ),
        span,
        kind: ErrorKind::Unsupported(feature.to_owned()),
    }
}
