use nervix_wire::types::{DomainPace, DomainStatus, PacedDomain, SubscriptionEndReason};

use super::*;

const SCHEMA: &str = "CREATE SCHEMA s (a U8, k STRING)";
const KEY: &str = "CREATE SCHEMA key (k STRING)";
const BRANCH: &str = "CREATE PARAMETRIZER b SCHEMA key TTL 10m";

#[test]
fn scenarios_load() {
    for (folder, name) in [
        ("../../nervix_ffi/conformance/scenarios", "rows.plexus"),
        ("../../tests/conformance/probes/scenarios", "keys.plexus"),
        ("../../tests/conformance/probes/scenarios", "lists.plexus"),
        ("../../tests/conformance/probes/scenarios", "many.plexus"),
        (SCENARIOS, "io.plexus"),
        (SCENARIOS, "clock.plexus"),
    ] {
        let mut world = World::new();
        assert_eq!(
            load(&mut world, &file(folder, name)).as_deref(),
            Some("conformance"),
            "{name}"
        );
        let domains = world.domains();
        assert_eq!(domains.len(), 1);
        assert_eq!(domains[0].status, DomainStatus::Running);
        assert_eq!(domains[0].start_version, 1);
    }
}

/// A graph with a timestamp field, an error route and flushes by time, as a paced simulation has.
#[test]
fn endpoints_with_error_routes_load() {
    let mut world = World::new();
    load(
        &mut world,
        "CREATE PACED DOMAIN d WITH PERIOD 100ms SKEW 100ms;
         USE d;
         CREATE SCHEMA reading (id STRING, sensor STRING, occurred_at DATETIME, value I64);
         CREATE SCHEMA observed (id STRING, sensor STRING, occurred_at DATETIME,
             admitted_at DATETIME, source STRING, value I64);
         CREATE SCHEMA rejected (id STRING, occurred_at DATETIME, error_code STRING,
             error_message STRING);
         CREATE SCHEMA sensor (sensor STRING);
         CREATE PARAMETRIZER by_sensor SCHEMA sensor TTL 10m;
         CREATE RELAY readings SCHEMA observed BRANCHED BY by_sensor;
         CREATE RELAY rejections SCHEMA rejected UNBRANCHED CAPACITY 1;
         CREATE CLIENT PRODUCER INGESTOR simulated FROM SCHEMA reading
             MODE ACK PARALLEL MAX 8 ACK TIMEOUT 30s RETRY POLICY BACKOFF 100ms MAX 2s
                 ON QUIESCE SUSPEND
           TIMESTAMP AT occurred_at
           TO readings INHERIT ALL SET source = 'at', admitted_at = now()
           BRANCHED BY by_sensor SET sensor = message.sensor
           FLUSH EACH 100ms MAX BATCH SIZE 1MiB
           ON MESSAGE ERROR SEND TO rejections SET id = input.id, occurred_at = input.occurred_at,
             error_code = error.code, error_message = error.message
           ON GENERAL ERROR LOG;
         CREATE CLIENT CONSUMER EMITTER notices FROM rejections TO SCHEMA rejected
             MODE ACK SEQUENTIAL ACK TIMEOUT 30s RETRY POLICY BACKOFF 100ms MAX 2s
           INHERIT ALL BATCH MAX MESSAGES 64 MAX SIZE 64KiB FLUSH EACH 100ms MAX BATCH SIZE 64KiB
           ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;
         START AT NOW TIME RATE 4.0;",
    );
    let listing = execute_ok(&mut world, "SHOW INGESTORS");
    assert_eq!(
        listing,
        "simulated from=CLIENT PRODUCER schema=reading owner=node-1 status=running \
         admission=open producers=0 outstanding_batches=0 outstanding_bytes=0 admitted_batches=0"
    );
}

#[test]
fn show_create_round_trips() {
    let mut world = World::new();
    load(&mut world, &file(SCENARIOS, "io.plexus"));
    let mut second_world = World::new();
    execute_ok(&mut second_world, "CREATE DOMAIN conformance");
    for (kind, name) in [
        ("SCHEMA", "typed_in_row"),
        ("SCHEMA", "typed_out_row"),
        ("SCHEMA", "tenant_key"),
        ("PARAMETRIZER", "by_tenant"),
        ("RELAY", "typed_rows"),
        ("INGESTOR", "typed_in"),
        ("EMITTER", "typed_out"),
    ] {
        let show = format!("SHOW CREATE {kind} {name};");
        let execute = |world: &mut World, query: &str| {
            let result = world.execute(NOW, &cluster(), Some("conformance"), query);
            assert_ne!(
                result.disposition,
                Disposition::Failed,
                "{query}: {}",
                result.message
            );
            result.message
        };
        let text = execute(&mut world, &show);
        execute(&mut second_world, &text);
        assert_eq!(execute(&mut second_world, &show), text);
    }
}

#[test]
fn error_messages_match_server() {
    let mut world = world(&[SCHEMA, "CREATE RELAY sales SCHEMA s UNBRANCHED"]);
    for (query, message) in [
        (
            "DROP RELAY slaes",
            "relay 'slaes' does not exist in domain 'd'",
        ),
        ("DROP DOMAIN d", "parse error"),
        ("SHOW CREATE DOMAIN d", "parse error"),
        ("SHOW CREATE RESOURCE r", "parse error"),
        ("START AT 'x", "lex error"),
        (
            "ALTER SCHEMA s DROP FIELD kk",
            "the schema `s` has no field `kk`: did you mean `k`?",
        ),
    ] {
        assert_eq!(fails(&mut world, query).0, message);
    }
    let subscribe_result = world.subscribe("d", "CREATE SUBSCRIPTION n TO sales WHERE price = 1");
    let message = "there is no field `price` here: the fields are a, k";
    assert_eq!(subscribe_result.unwrap_err().message, message);
}

#[test]
fn lists_domain_details() {
    let mut world = World::new();
    let created = run(
        &mut world,
        "CREATE PACED DOMAIN p WITH PERIOD 100ms SKEW 10ms",
    );
    assert!(created.domains_changed);
    execute_ok(&mut world, "CREATE UNPACED DOMAIN d");
    assert!(run(&mut world, "START").domains_changed);
    assert!(run(&mut world, "STOP").domains_changed);
    assert!(run(&mut world, "START").domains_changed);
    assert!(!run(&mut world, "SHOW INGESTORS").domains_changed);
    let domains = world.domains();
    assert_eq!(domains[0].domain, "d");
    assert_eq!(domains[0].start_version, 2);
    assert_eq!(domains[0].status, DomainStatus::Running);
    assert_eq!(domains[1].start_version, 0);
    assert_eq!(domains[1].status, DomainStatus::Stopped);
    assert_eq!(
        domains[1].pace,
        DomainPace::PacedDomain(PacedDomain {
            period_nanos: 100_000_000,
            skew_nanos: 10_000_000
        })
    );
    assert!(world.remove_domain("p").domains_changed);
    assert!(world.has_domain("d"));
    assert!(!world.has_domain("p"));
}

#[test]
fn describe_domain_reports_clock() {
    let mut world = World::new();
    load(&mut world, &file(SCENARIOS, "clock.plexus"));
    let later_time = Now(NOW.0 + 500_000_000);
    let text = world
        .execute(
            later_time,
            &cluster(),
            Some("conformance"),
            "DESCRIBE DOMAIN",
        )
        .message;
    for line in [
        "status: running",
        "pace: paced",
        "time rate: 2.0",
        "logical origin: 2030-01-01T00:00:00Z",
        "utc anchor: 2026-01-01T00:00:00Z",
        "time: 2030-01-01T00:00:01Z",
    ] {
        assert!(
            text.lines().any(|candidate| candidate == line),
            "{line}\n{text}"
        );
    }
}

#[test]
fn duplicate_create_requires_if_not_exists() {
    let mut world = world(&[SCHEMA]);
    assert_eq!(
        fails(&mut world, SCHEMA),
        (
            "the schema `s` already exists".to_string(),
            Some("s".to_string())
        )
    );
    for query in [
        "CREATE IF NOT EXISTS SCHEMA s (other U8)",
        "CREATE IF NOT EXISTS UNPACED DOMAIN d",
    ] {
        let result = run(&mut world, query);
        assert_eq!(
            result.disposition,
            Disposition::Completed {
                already_existed: true
            }
        );
        assert!(!result.domains_changed);
    }
    let created = run(&mut world, "CREATE IF NOT EXISTS SCHEMA t (a U8)");
    assert_eq!(
        created.disposition,
        Disposition::Completed {
            already_existed: false
        }
    );
    assert_eq!(
        execute_ok(&mut world, "SHOW CREATE SCHEMA s"),
        "CREATE SCHEMA s (\n  a U8,\n  k STRING\n);"
    );
}

#[test]
fn incomplete_statement_has_one_diagnostic() {
    let result = run(&mut world(&[]), "CREATE RELAY;");
    assert_eq!(result.disposition, Disposition::Failed);
    let spans: Vec<_> = result
        .diagnostics
        .iter()
        .map(|diagnostic| diagnostic.span)
        .collect();
    assert_eq!(spans, [Some(SourceSpan { start: 12, end: 12 })]);
    assert!(result.diagnostics[0].message.contains("a name"));
}

#[test]
fn invalid_model_reports_span() {
    let mut world = world(&[
        SCHEMA,
        KEY,
        BRANCH,
        "CREATE SCHEMA lists (l VEC<U8>)",
        "CREATE RELAY flat SCHEMA s UNBRANCHED",
        "CREATE RELAY tall SCHEMA s BRANCHED BY b",
        "CREATE SCHEMA secret (a U8, k STRING SENSITIVE)",
        "CREATE RELAY secrets SCHEMA secret UNBRANCHED",
    ]);
    let ingestor = |construction: &str| {
        format!(
            "CREATE CLIENT PRODUCER INGESTOR i FROM SCHEMA s MODE ACK SEQUENTIAL ACK TIMEOUT 1s \
             RETRY POLICY BACKOFF 1s MAX 1s ON QUIESCE SUSPEND TIMESTAMP NOW TO {construction} \
             FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG"
        )
    };
    let emitter = |relay: &str, construction: &str| {
        format!(
            "CREATE CLIENT CONSUMER EMITTER e FROM {relay} TO SCHEMA s MODE ACK SEQUENTIAL ACK \
             TIMEOUT 1s RETRY POLICY BACKOFF 1s MAX 1s {construction} BATCH MAX MESSAGES 1 MAX \
             SIZE 1KiB FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG"
        )
    };
    for (query, offending) in [
        (
            "CREATE RELAY r SCHEMA nothing UNBRANCHED".to_string(),
            "nothing",
        ),
        (
            "CREATE RELAY r SCHEMA s BRANCHED BY nothing".to_string(),
            "nothing",
        ),
        (
            "CREATE PARAMETRIZER c SCHEMA lists TTL 1s".to_string(),
            "lists",
        ),
        ("CREATE SCHEMA t (a U8, b U8, a U16)".to_string(), "a"),
        (
            "CREATE SCHEMA t (huge ARRAY<U8, 1000, 1000>)".to_string(),
            "huge",
        ),
        ("DROP RELAY nothing".to_string(), "nothing"),
        ("DROP SCHEMA key".to_string(), "key"),
        ("DROP PARAMETRIZER b".to_string(), "b"),
        ("SHOW CREATE RELAY nothing".to_string(), "nothing"),
        ("DESCRIBE EMITTER nothing".to_string(), "nothing"),
        ("DESCRIBE DOMAIN nothing".to_string(), "nothing"),
        ("ALTER SCHEMA s DROP FIELD nothing".to_string(), "nothing"),
        (ingestor("nothing INHERIT ALL UNBRANCHED"), "nothing"),
        (ingestor("flat INHERIT a, nothing UNBRANCHED"), "nothing"),
        (ingestor("flat INHERIT a UNBRANCHED"), "flat"),
        (
            ingestor("flat INHERIT ALL SET nothing = 1 UNBRANCHED"),
            "nothing",
        ),
        (ingestor("flat INHERIT ALL SET a = 256 UNBRANCHED"), "256"),
        (ingestor("flat INHERIT ALL SET a = 'x' UNBRANCHED"), "'x'"),
        (ingestor("flat INHERIT ALL SET a = NULL UNBRANCHED"), "NULL"),
        (
            ingestor("flat INHERIT ALL SET a = error.code UNBRANCHED"),
            "error.code",
        ),
        (
            ingestor("flat INHERIT ALL BRANCHED BY b SET k = input.k"),
            "b",
        ),
        (ingestor("flat INHERIT ALL WHERE a UNBRANCHED"), "a"),
        (ingestor("tall INHERIT ALL UNBRANCHED"), "tall"),
        (ingestor("tall INHERIT ALL BRANCHED BY b SET k = a"), "a"),
        (emitter("secrets", "INHERIT ALL"), "s"),
        (
            emitter("secrets", "INHERIT ALL EXCEPT k SET k = input.k"),
            "input.k",
        ),
        (emitter("flat, flat", "INHERIT ALL"), "flat"),
    ] {
        let (message, span_text) = fails(&mut world, &query);
        assert_eq!(span_text.as_deref(), Some(offending), "{query}: {message}");
    }
    execute_ok(
        &mut world,
        &ingestor("tall INHERIT ALL WHERE input.a > 3 AS U8 BRANCHED BY b SET k = message.k"),
    );
    execute_ok(
        &mut world,
        &emitter(
            "secrets",
            "INHERIT ALL EXCEPT k SET k = leak_sensitive(input.k)",
        ),
    );
    for query in ["DROP RELAY tall", "DROP RELAY secrets"] {
        assert!(fails(&mut world, query).0.contains("is used by"));
    }
    for query in [
        "DROP EMITTER e",
        "DROP RELAY secrets",
        "DROP INGESTOR i",
        "DROP RELAY tall",
        "DROP PARAMETRIZER b",
        "DROP SCHEMA key",
    ] {
        execute_ok(&mut world, query);
    }
}

#[test]
fn describe_reports_endpoint_state() {
    let mut world = World::new();
    load(&mut world, &file(SCENARIOS, "io.plexus"));
    let describe = |world: &mut World, query: &str| {
        world
            .execute(NOW, &cluster(), Some("conformance"), query)
            .message
    };
    let ingestor = describe(&mut world, "DESCRIBE INGESTOR typed_in");
    for line in [
        "from: CLIENT PRODUCER SCHEMA typed_in_row",
        "schema: typed_in_row",
        "owner: node-1",
        "status: running",
        "admission: open",
        "producers: 0",
        "outstanding batches: 0",
    ] {
        assert!(
            ingestor.lines().any(|candidate| candidate == line),
            "{line}\n{ingestor}"
        );
    }
    let emitter = describe(&mut world, "DESCRIBE EMITTER typed_out");
    for line in ["consumers: 0", "retained batches: 0"] {
        assert!(
            emitter.lines().any(|candidate| candidate == line),
            "{line}\n{emitter}"
        );
    }
    assert_eq!(
        describe(&mut world, "SHOW CLUSTER STATUS"),
        "node node-1 http://127.0.0.1:1 running leader"
    );
}

#[test]
fn dropping_or_altering_relay_ends_subscriptions() {
    let setup = [
        SCHEMA,
        KEY,
        BRANCH,
        "CREATE SCHEMA t (a U8)",
        "CREATE RELAY r SCHEMA s BRANCHED BY b",
        "CREATE RELAY other SCHEMA t UNBRANCHED",
    ];
    for (query, ends) in [
        ("DROP RELAY r", Some(SubscriptionEndReason::RelayRemoved)),
        (
            "ALTER RELAY r SET SCHEMA t",
            Some(SubscriptionEndReason::RelayChanged),
        ),
        (
            "ALTER RELAY r SET UNBRANCHED",
            Some(SubscriptionEndReason::RelayChanged),
        ),
        (
            "ALTER SCHEMA s ADD FIELD c U8",
            Some(SubscriptionEndReason::RelayChanged),
        ),
        (
            "ALTER SCHEMA key ADD FIELD c U8 OPTIONAL",
            Some(SubscriptionEndReason::RelayChanged),
        ),
        ("ALTER RELAY r SET CAPACITY 7", None),
        ("ALTER SCHEMA t ADD FIELD b U8", None),
        ("STOP", None),
    ] {
        let mut world = world(&setup);
        execute_ok(&mut world, "START");
        let opened = subscribe(&mut world, "CREATE SUBSCRIPTION n TO r");
        let result = run(&mut world, query);
        let ended_subscriptions: Vec<_> = result
            .ended
            .iter()
            .map(|(id, reason, _)| (*id, *reason))
            .collect();
        assert_eq!(
            ended_subscriptions,
            ends.map(|reason| (opened.id, reason))
                .into_iter()
                .collect::<Vec<_>>(),
            "{query}: {}",
            result.message
        );
        assert_eq!(world.unsubscribe(opened.id), ends.is_none(), "{query}");
        assert!(!world.unsubscribe(opened.id));
    }
}

#[test]
fn alter_that_breaks_endpoints_is_refused() {
    let mut world = World::new();
    load(&mut world, &file(SCENARIOS, "io.plexus"));
    let opened = world
        .subscribe("conformance", "CREATE SUBSCRIPTION n TO typed_rows")
        .unwrap();
    let query = "ALTER SCHEMA typed_in_row DROP FIELD u8v";
    let result = world.execute(NOW, &cluster(), Some("conformance"), query);
    assert_eq!(result.disposition, Disposition::Failed);
    assert!(
        result.message.contains("model 'typed_out'"),
        "{}",
        result.message
    );
    assert_eq!(result.diagnostics, []);
    assert!(result.ended.is_empty());
    assert!(world.unsubscribe(opened.id));
}

// rule: L-2
#[test]
fn non_command_statements_are_refused() {
    let mut world = world(&[]);
    for (query, names) in [
        ("USE d", "domain"),
        ("LIST DOMAINS", "ListDomainsRequest"),
        ("CREATE SUBSCRIPTION n TO r", "SubscribeRequest"),
        ("DELETE SUBSCRIPTION n", "UnsubscribeRequest"),
        ("ATTACH DOMAIN CLOCK", "AttachDomainClockRequest"),
        ("DETACH DOMAIN CLOCK", "DetachDomainClockRequest"),
        ("UPLOAD RESOURCE x VERSION '/x'", "UploadResource"),
        ("RESTORE CLUSTER FROM '/x'", "RestoreBackup"),
        ("START; STOP", "parse error"),
        ("", "parse error"),
    ] {
        let (message, _) = fails(&mut world, query);
        assert!(message.contains(names), "{query}: {message}");
    }
    let result = world.execute(NOW, &cluster(), None, SCHEMA);
    assert_eq!(result.disposition, Disposition::Failed);
    assert_eq!(result.message, "no active domain selected");
    let result = world.execute(NOW, &cluster(), Some("gone"), SCHEMA);
    assert!(result.message.contains("`gone`"), "{}", result.message);
}

#[test]
fn session_statements_are_refused() {
    let mut world = world(&[]);
    for query in [
        "BEGIN",
        "COMMIT",
        "REVERT",
        "SHOW TRANSACTIONS",
        "DESCRIBE TRANSACTION",
    ] {
        let (message, _) = fails(&mut world, query);
        assert!(message.contains("requires a session"), "{message}");
    }
    let (message, _) = fails(&mut world, "BACKUP CLUSTER TO '/x'");
    assert!(message.ends_with("outside of a transaction"), "{message}");
}

#[test]
fn start_and_stop_once_per_generation() {
    let mut world = world(&[]);
    assert!(fails(&mut world, "STOP").0.contains("not running"));
    assert!(fails(&mut world, "START AT NOW TIME RATE 2.0")
        .0
        .contains("unpaced"));
    assert!(fails(&mut world, "START AT NOW").0.contains("unpaced"));
    execute_ok(&mut world, "START");
    assert!(fails(&mut world, "START").0.contains("generation 1"));
    execute_ok(&mut world, "STOP");
    assert!(execute_ok(&mut world, "START").contains("generation 2"));
}

#[test]
fn followers_serve_only_listed_reads() {
    for query in [
        "SHOW CLUSTER STATUS",
        "show transactions;",
        "SHOW CREATE RELAY r",
        "SHOW CREATE",
        "SHOW UDFS",
        "SHOW PLACEMENTS",
        "SHOW RELAY r MATERIALIZED STATE",
        "LOOKUP x",
        "DESCRIBE DOMAIN",
        "DESCRIBE RESOURCE x",
        "DESCRIBE ENDPOINT x",
        "DESCRIBE RELAY r",
        "DESCRIBE INGESTOR i",
        "// reads\n DESCRIBE EMITTER e;",
        "DESCRIBE WINDOW PROCESSOR w",
    ] {
        assert!(World::served_by_any_node(query), "{query}");
    }
    for query in [
        "CREATE RELAY;",
        "START",
        "SHOW INGESTORS",
        "DESCRIBE TRANSACTION",
        "DESCRIBE SCHEMA s",
        "SHOW CLUSTER",
        "'broken",
        "",
    ] {
        assert!(!World::served_by_any_node(query), "{query}");
    }
}
