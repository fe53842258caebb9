use nervix_wire::types::{SuggestOutcome, SuggestionStatus};

use super::*;

fn graph() -> World {
    world(&[
        "CREATE UNPACED DOMAIN another",
        "CREATE SCHEMA rows (a U8)",
        "CREATE RELAY readings SCHEMA rows UNBRANCHED",
        "CREATE RELAY rejections SCHEMA rows UNBRANCHED",
    ])
}

/// `input` with the cursor at `|`.
fn suggest(world: &World, domain: Option<&str>, input: &str) -> SuggestOutcome {
    let cursor = input.find('|').unwrap();
    world.suggest(
        nervix_wire::ProtocolVersion::Nxel,
        domain,
        &input.replace('|', ""),
        cursor,
        100,
        None,
    )
}

fn values(outcome: &SuggestOutcome) -> Vec<&str> {
    assert_eq!(outcome.status, SuggestionStatus::Ready);
    outcome
        .suggestions
        .iter()
        .map(|suggestion| suggestion.value.as_str())
        .collect()
}

#[test]
fn suggests_names_and_keywords() {
    let world = graph();
    for (input, expected) in [
        ("CREATE SUBSCRIPTION n TO |", vec!["readings", "rejections"]),
        ("CREATE SUBSCRIPTION n TO rea|", vec!["readings"]),
        ("create subscription n to REJ|", vec!["rejections"]),
        ("CREATE RELAY r SCHEMA |", vec!["rows"]),
        ("USE |", vec!["another", "d"]),
        ("STOP; DROP REL|", vec!["RELAY"]),
        (
            "CREATE RELAY r SCHEMA rows |",
            vec!["BRANCHED", "UNBRANCHED"],
        ),
        ("STA|", vec!["START"]),
        ("CREATE SCHEMA s (a ST|)", vec!["STRING"]),
        (
            "CREATE SUBSCRIPTION n TO readings B|",
            vec!["BATCH", "BLOCKING"],
        ),
        ("NONSENSE |", vec![]),
        ("START AT '20|", vec![]),
    ] {
        let outcome = suggest(&world, Some("d"), input);
        assert_eq!(values(&outcome), expected, "{input}");
    }
}

#[test]
fn model_names_require_domain() {
    let world = graph();
    for domain in [None, Some("gone")] {
        let outcome = suggest(&world, domain, "DROP RELAY |");
        assert_eq!(outcome.status, SuggestionStatus::MissingContext);
    }
    assert_eq!(values(&suggest(&world, None, "USE a|")), ["another"]);
}

#[test]
fn edit_replaces_word_at_cursor() {
    let world = graph();
    let input = "UPLOAD RESOURCE x VERSION 'é世'; DROP RELAY readXYZ;";
    let cursor = input.find("XYZ").unwrap();
    let outcome = world.suggest(
        nervix_wire::ProtocolVersion::Nxel,
        Some("d"),
        input,
        cursor,
        10,
        None,
    );
    let edit = &outcome.suggestions[0].edit;
    let mut edited = input.to_string();
    edited.replace_range(edit.start as usize..edit.end as usize, &edit.replacement);
    assert_eq!(
        edited,
        "UPLOAD RESOURCE x VERSION 'é世'; DROP RELAY readings;"
    );
    // Inside of a character, and past the end, nothing can be edited.
    for cursor in [input.find('é').unwrap() + 1, input.len() + 1] {
        let outcome = world.suggest(
            nervix_wire::ProtocolVersion::Nxel,
            Some("d"),
            input,
            cursor,
            10,
            None,
        );
        assert_eq!(outcome.status, SuggestionStatus::LookupFailed);
    }
}

#[test]
fn pagination_detects_changed_input() {
    let mut world = graph();
    let all: Vec<String> = {
        let outcome = suggest(&world, Some("d"), "|");
        values(&outcome)
            .iter()
            .map(|value| (*value).to_string())
            .collect()
    };
    let mut paged = Vec::new();
    let mut continuation: Option<String> = None;
    loop {
        let page = world.suggest(
            nervix_wire::ProtocolVersion::Nxel,
            Some("d"),
            "",
            0,
            5,
            continuation.as_deref(),
        );
        assert!(page.suggestions.len() <= 5);
        paged.extend(values(&page).iter().map(|value| (*value).to_string()));
        continuation = page.continuation;
        if continuation.is_none() {
            break;
        }
    }
    assert_eq!(paged, all);
    let page = world.suggest(
        nervix_wire::ProtocolVersion::Nxel,
        Some("d"),
        "DROP RELAY ",
        11,
        1,
        None,
    );
    let next = page.continuation.unwrap();
    for stale_token in [&next, &"nonsense".to_string()] {
        let outcome = world.suggest(
            nervix_wire::ProtocolVersion::Nxel,
            Some("d"),
            "DROP RELAY r",
            12,
            1,
            Some(stale_token),
        );
        assert_eq!(outcome.status, SuggestionStatus::StaleContext);
    }
    assert_eq!(
        values(&world.suggest(
            nervix_wire::ProtocolVersion::Nxel,
            Some("d"),
            "DROP RELAY ",
            11,
            1,
            Some(&next)
        )),
        ["rejections"]
    );
    execute_ok(&mut world, "DROP RELAY readings");
    let outcome = world.suggest(
        nervix_wire::ProtocolVersion::Nxel,
        Some("d"),
        "DROP RELAY ",
        11,
        1,
        Some(&next),
    );
    assert_eq!(outcome.status, SuggestionStatus::StaleContext);
}
