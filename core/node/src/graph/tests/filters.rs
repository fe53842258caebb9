use nervix_wire::types::RowsSkippedCause;

use super::*;

const SCHEMA: &str = "CREATE SCHEMA s (id U32, u8v U8, i8v I8, u64v U64, i64v I64 OPTIONAL, \
                      f32v F32, f64v F64, flag BOOL, maybe BOOL OPTIONAL, text STRING, raw \
                      BYTES, at DATETIME, tags VEC<STRING> OPTIONAL, secret STRING SENSITIVE)";

/// Three rows that differ in everything.
const ROWS: &str = r#"[
  {"id":1,"u8v":255,"i8v":-128,"u64v":18446744073709551615,"i64v":-1,"f32v":1.5,
      "f64v":{"bits":"7ff8000000000001"},"flag":true,
   "maybe":true,"text":"abc","raw":{"hex":"00ff"},"at":0,"tags":["x"],"secret":"s"},
  {"id":2,"u8v":0,"i8v":127,"u64v":0,"i64v":null,"f32v":-0.0,"f64v":0.1,"flag":false,
   "maybe":null,"text":"","raw":{"hex":""},"at":9223372036854775807,"tags":null,"secret":"s"},
  {"id":3,"u8v":7,"i8v":0,"u64v":9223372036854775808,"i64v":3,"f32v":2,"f64v":2,"flag":true,
   "maybe":false,"text":"it's","raw":{"hex":"00"},"at":1767225600000000000,"tags":[],"secret":"s"}
]"#;

fn graph() -> World {
    world(&[SCHEMA, "CREATE RELAY r SCHEMA s UNBRANCHED", "START"])
}

/// The ids a filter keeps, and what it skipped.
fn apply_filter(
    world: &mut World,
    filter: &str,
) -> (Vec<u32>, Vec<(RowsSkippedCause, u64, String)>) {
    let opened = subscribe(world, &format!("CREATE SUBSCRIPTION n TO r WHERE {filter}"));
    let published = publish(world, "r", ROWS);
    assert!(world.unsubscribe(opened.id));
    match published.deliveries.first() {
        None => (Vec::new(), Vec::new()),
        Some(delivery) => (
            first_column(delivery, &opened.schema)
                .iter()
                .map(|id| id.parse().unwrap())
                .collect(),
            delivery.skipped.clone(),
        ),
    }
}

/// Covers what the recorded verdicts leave out.
#[test]
fn filter_keeps_matching_rows() {
    let mut world = graph();
    for (filter, ids) in [
        ("is_null(tags)", vec![2]),
        ("f64v = f64v", vec![2, 3]),
        ("f64v != f64v", vec![1]),
        ("i64v IN (3, (-1))", vec![1, 3]),
        ("i64v NOT IN (3)", vec![1]),
        ("id IN ()", vec![]),
        ("id NOT IN ()", vec![1, 2, 3]),
        ("u8v IN (7 AS U8, 0 AS U8) AND flag", vec![3]),
        ("i64v BETWEEN -1 AND 1 + 2 AND flag", vec![1, 3]),
        ("i64v NOT BETWEEN 0 AND 3", vec![1]),
        ("i64v BETWEEN 3 AND -1", vec![]),
        ("5 NOT BETWEEN i64v AND 4", vec![1, 2, 3]),
        ("text BETWEEN 'a' AND 'b'", vec![1]),
        ("i64v IS DISTINCT FROM 3", vec![1, 2]),
        ("maybe IS NOT DISTINCT FROM maybe", vec![1, 2, 3]),
        ("`Text` = '' OR message.i64v = 3", vec![2, 3]),
        ("upper('é') = 'É'", vec![1, 2, 3]),
        ("raw = hex_decode('00FF')", vec![1]),
        ("raw IN (hex_decode(''), hex_decode('00'))", vec![2, 3]),
        ("1500000000ns = 1s 500ms AND (-1ns) < 0ns", vec![1, 2, 3]),
        ("(-9223372036854775807ns - 1ns) AS I64 < 0", vec![1, 2, 3]),
        ("(-26h) AS STRING AS DURATION = -1d 2h", vec![1, 2, 3]),
        ("at = now()", vec![3]),
        ("now() - at > 1h", vec![1]),
        ("at <= now() + 1ns - 1ns AND id = 3 AS U32", vec![3]),
    ] {
        let (matched_ids, skipped) = apply_filter(&mut world, filter);
        assert_eq!(skipped, [], "{filter}");
        assert_eq!(matched_ids, ids, "{filter}");
    }
}

#[test]
fn filter_errors_are_skipped_and_counted() {
    let mut world = graph();
    for (filter, ids, count, expected_text) in [
        ("u64v + u64v >= u64v", vec![2], 2, "does not fit"),
        ("u8v / u8v <= u8v", vec![1, 3], 1, "divided by zero"),
        ("hex_decode(text) = raw", vec![2], 2, "converted"),
        ("106751d + 1d > 0s", vec![], 3, "does not fit"),
        ("at + 1s > at", vec![1, 3], 1, "does not fit"),
    ] {
        let (matched_ids, skipped) = apply_filter(&mut world, filter);
        assert_eq!(matched_ids, ids, "{filter}");
        let [(RowsSkippedCause::FilterFailed, skipped_rows, message)] = skipped.as_slice() else {
            panic!("{filter}: {skipped:?}");
        };
        assert_eq!(*skipped_rows, count, "{filter}");
        assert!(message.contains(expected_text), "{filter}: {message}");
    }
}

#[test]
fn now_skips_rows_without_domain_time() {
    let mut world = graph();
    execute_ok(&mut world, "STOP");
    let (ids, skipped) = apply_filter(&mut world, "at < now()");
    assert!(ids.is_empty());
    let [(RowsSkippedCause::DomainTimeUnavailable, 3, _)] = skipped.as_slice() else {
        panic!("{skipped:?}");
    };
}

#[test]
fn now_returns_domain_time() {
    let mut world = World::new();
    load(
        &mut world,
        "CREATE PACED DOMAIN d WITH PERIOD 100ms SKEW 10ms; USE d; CREATE SCHEMA s (at DATETIME);
         CREATE RELAY r SCHEMA s UNBRANCHED; START AT '2030-01-01T00:00:00Z' TIME RATE 0.3;",
    );
    let opened = subscribe(&mut world, "CREATE SUBSCRIPTION n TO r WHERE at = now()");
    // In f64 arithmetic, 10 ns at rate 0.3 is 3 ns. Before the anchor, the time is the origin.
    for (elapsed, logical) in [
        (10, 3),
        (0, 0),
        (-5_000_000_000, 0),
        (2_000_000_000, 600_000_000),
    ] {
        let row = serde_json::json!({"at": 1_893_456_000_000_000_000_i64 + logical});
        let published = world
            .publish_json(Now(NOW.0 + elapsed), "d", "r", &row)
            .unwrap();
        assert_eq!(
            delivery_to(&published, opened.id).frames.len(),
            1,
            "{elapsed}"
        );
    }
}

#[test]
fn invalid_filter_reports_span() {
    let mut world = graph();
    for (filter, offending) in [
        ("nothing = 1", "nothing"),
        ("input.nothing = 1", "input.nothing"),
        ("error.code = 'x'", "error.code"),
        ("id", "id"),
        ("id = 'x'", "id = 'x'"),
        ("text = 1", "text = 1"),
        ("id AND flag", "id"),
        ("NOT id", "id"),
        ("flag < TRUE", "flag < TRUE"),
        ("id + i64v = 0", "id + i64v"),
        ("u8v + 256 = 0", "u8v + 256"),
        ("id IN (1)", "id IN (1)"),
        ("id BETWEEN 1 AND 2", "id BETWEEN 1 AND 2"),
        ("raw < raw", "raw < raw"),
        ("raw AS STRING", "raw AS STRING"),
        ("flag BETWEEN FALSE AND TRUE", "flag BETWEEN FALSE AND TRUE"),
        ("text + 'x' = 'y'", "text + 'x'"),
        ("-u8v = 0", "-u8v"),
        ("tags = tags", "tags = tags"),
        ("at = 'yesterday'", "at = 'yesterday'"),
        ("at + at = at", "at + at"),
        ("f32v = 1e39", "1e39"),
        ("id = 1.5", "id = 1.5"),
        ("f64v = id", "f64v = id"),
    ] {
        let statement = format!("CREATE SUBSCRIPTION n TO r WHERE {filter}");
        let failure = world.subscribe("d", &statement).unwrap_err();
        let span = failure.diagnostics[0].span.unwrap();
        let span_text = &statement[span.start as usize..span.end as usize];
        assert_eq!(span_text, offending, "{filter}: {}", failure.message);
    }
}

#[test]
fn unsupported_expressions_name_the_loopback_node() {
    let mut world = graph();
    for (filter, unsupported) in [
        ("i64v % 2 = 0", true),
        ("abs(i64v) = 1", true),
        ("CASE WHEN flag THEN TRUE END", true),
        ("TRY_CAST(text AS BOOL)", true),
        ("id = 1", false),
        ("maybe IS NULL", false),
    ] {
        let statement = format!("CREATE SUBSCRIPTION n TO r WHERE {filter}");
        let failure = world.subscribe("d", &statement).unwrap_err();
        assert_eq!(
            failure.diagnostics[0].message.contains("loopback node"),
            unsupported,
            "{filter}"
        );
    }
}

// rule: S-1
#[test]
fn subscribe_requires_single_create_subscription() {
    let mut world = graph();
    for statement in [
        "",
        "STOP",
        "CREATE SUBSCRIPTION n TO r; CREATE SUBSCRIPTION m TO r;",
        "CREATE SUBSCRIPTION n TO nothing",
        "CREATE SUBSCRIPTION n TO",
    ] {
        assert!(world.subscribe("d", statement).is_err(), "{statement}");
    }
    assert!(world
        .subscribe("nothing", "CREATE SUBSCRIPTION n TO r")
        .is_err());
    let blocking = subscribe(&mut world, "CREATE SUBSCRIPTION n TO r");
    assert_eq!(blocking.delivery, super::super::DeliveryMode::Blocking);
    let dropping_subscription = subscribe(&mut world, "CREATE SUBSCRIPTION n TO r DROPPING");
    assert_eq!(
        dropping_subscription.delivery,
        super::super::DeliveryMode::Dropping
    );
    assert_eq!(
        (
            dropping_subscription.name.as_str(),
            dropping_subscription.domain.as_str(),
            dropping_subscription.relay.as_str()
        ),
        ("n", "d", "r")
    );
}
