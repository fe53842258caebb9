//! The parts of Plexus that the loopback node does not support, by their first words.

/// Whole statements, looked up where a statement begins.
pub const STATEMENTS: &[&str] = &[
    "ALTER BRANCH",
    "ALTER CLIENT",
    "ALTER CLUSTER",
    "ALTER DOMAIN",
    "ALTER EMITTER",
    "ALTER INGESTOR",
    "ALTER PARAMETRIZER",
    "DESCRIBE LICENSE",
    "ACTIVATE LICENSE",
    "CORDON",
    "DRAIN",
    "DROP NODE",
    "RELOCATE",
    "RESET WASM PROCESSOR",
    "UNCORDON",
    "REBIND RESOURCE",
    "SET LABELS",
    "SHOW EMITTERS",
    "SHOW LABELS",
    "SHOW NODES",
    "SHOW PLACEMENTS",
    "SHOW UDFS",
];

/// Kinds of models, sources, sinks and clauses, looked up at a word that does not fit. Names may be any of them.
pub const PARTS: &[&str] = &[
    // Models, and what else has a name.
    "CLIENT",
    "CODEC",
    "CORRELATOR",
    "DEDUPLICATOR",
    "ENDPOINT",
    "GENERATOR",
    "HASH MAP",
    "INFERENCER",
    "JUNCTION",
    "LOOKUP",
    "PLACEMENT",
    "REINGESTOR",
    "REORDERER",
    "SIGNALING PROTOCOL",
    "UDF",
    "USER",
    "VHOST",
    "WASM PROCESSOR",
    "WINDOW PROCESSOR",
    "WIRE AVRO SCHEMA",
    "WIRE CBOR SCHEMA",
    "WIRE JSON SCHEMA",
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
    "CANCEL AFTER",
    "ENFORCE AFTER",
    "FILTER WHERE",
    "FORMAT",
    "GIVE UP AFTER",
    "COLLECT FOR",
    "INVOKE",
    "LEAK SENSITIVE",
    "USING MATERIALIZED STATE",
];

/// Expressions, looked up where an operand begins.
pub const EXPRESSIONS: &[&str] = &[
    "CASE",
    "IF",
    "JSON_EXISTS",
    "JSON_VALUE",
    "TRY_CAST",
    "TRY_JSON_VALUE",
    "UDF",
];

/// Returns the message that refuses an unsupported feature.
pub fn message(feature: &str) -> String {
    format!("the loopback node does not support {feature}; try this on a Nervix server")
}
