//! Compares the node with verdicts recorded from Nervix's parser, type checker and evaluator
//! (August 2026). The inputs are ours. Never edit a verdict to make a test pass.
//!
//! * `setup.json`: named lists of statements (`given`), and `rows` for the relay `samples`.
//! * `statements.jsonl`: after `given` and `before`, is `statement` `accepted`, and which `fields`
//!   does `schema` then have?
//! * `conditions.jsonl`: is `where` `accepted`, which rows `pass`, and which `fail` with an error?

use serde_json::{json, Value};

use super::*;
use crate::plexus::parse::parse;

const DOMAIN: &str = "depot";

fn accepts(world: &mut World, statement: &str) -> bool {
    match parse(statement) {
        // A client does not send these as commands.
        Ok(Statement::Use { .. } | Statement::ListDomains) => true,
        Ok(Statement::CreateSubscription(_)) => world.subscribe(DOMAIN, statement).is_ok(),
        _ => {
            let result = world.execute(NOW, &cluster(), Some(DOMAIN), statement);
            // The fixtures would omit an unsupported statement instead of failing.
            assert_eq!(result.unsupported, None, "{statement}");
            result.disposition != Disposition::Failed
        }
    }
}

/// Runs every case of a file. `judge` returns the node's verdict under the keys of the recording.
fn compare(cases: &str, count: usize, judge: fn(&mut World, &Value, &Value) -> Value) {
    let setup: Value = serde_json::from_str(include_str!("verdicts/setup.json")).unwrap();
    let mut disagreements = Vec::new();
    for line in cases.lines() {
        let case: Value = serde_json::from_str(line).unwrap();
        let case_setup = &setup["given"][case["given"].as_str().unwrap_or("samples")];
        let mut world = World::new();
        for statement in [case_setup, &case["before"]]
            .into_iter()
            .filter_map(Value::as_array)
            .flatten()
        {
            assert!(
                accepts(&mut world, statement.as_str().unwrap()),
                "{statement}"
            );
        }
        let verdict = judge(&mut world, &case, &setup["rows"]);
        if ["accepted", "fields", "pass", "fail"]
            .iter()
            .any(|key| verdict[key] != case[key])
        {
            disagreements.push(format!("{line}\n  the node: {verdict}"));
        }
    }
    assert!(disagreements.is_empty(), "{}", disagreements.join("\n"));
    assert_eq!(cases.lines().count(), count);
}

/// Returns the ids of the rows that pass a condition, or None if it is refused.
fn passing_ids(world: &mut World, condition: &str, rows: &Value) -> Option<Vec<usize>> {
    let statement = format!("CREATE SUBSCRIPTION s TO samples WHERE {condition};");
    let opened = world.subscribe(DOMAIN, &statement);
    let refusal = opened.as_ref().err().map_or("", |error| &error.message);
    // Whether `branch.` is valid depends on where it stands, which the node does not check.
    assert!(
        !refusal.contains("loopback node") || condition.contains("branch."),
        "{condition}"
    );
    let opened = opened.ok()?;
    let published = world.publish_json(NOW, DOMAIN, "samples", rows).unwrap();
    world.unsubscribe(opened.id);
    let ids = published
        .deliveries
        .iter()
        .flat_map(|delivery| first_column(delivery, &opened.schema));
    Some(ids.map(|id| id.parse().unwrap()).collect())
}

#[test]
fn statements_agree_with_nervix() {
    compare(
        include_str!("verdicts/statements.jsonl"),
        266,
        |world, case, _| {
            let accepted = accepts(world, case["statement"].as_str().unwrap());
            let fields = case["schema"].as_str().and_then(|schema| {
                accepts(
                    world,
                    &format!("CREATE RELAY probe SCHEMA {schema} UNBRANCHED"),
                );
                world.relay_fields(DOMAIN, "probe").ok()
            });
            json!({"accepted": accepted, "fields": fields})
        },
    );
}

#[test]
fn conditions_agree_with_nervix() {
    compare(
        include_str!("verdicts/conditions.jsonl"),
        335,
        |world, case, rows| {
            let condition = case["where"].as_str().unwrap();
            let Some(pass) = passing_ids(world, condition, rows) else {
                return json!({"accepted": false});
            };
            // OR evaluates both sides, so this keeps every row that does not fail.
            let error_free_ids =
                passing_ids(world, &format!("({condition}) OR TRUE"), rows).unwrap();
            let fail: Vec<_> = (0..rows.as_array().unwrap().len())
                .filter(|id| !error_free_ids.contains(id))
                .collect();
            json!({"accepted": true, "pass": pass, "fail": fail})
        },
    );
}
