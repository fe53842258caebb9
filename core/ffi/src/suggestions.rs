//! Completions: `nx_suggestions`.

use nervix_wire::types::{SuggestOutcome, SuggestionKind, SuggestionStatus};

use crate::arguments::{export, export_free, invalid, MaybeOutBytes, Out, OutBytes};

export! {
    fn nx_suggestions_status(suggestions: &SuggestOutcome) -> i32 {
        match suggestions.status {
            SuggestionStatus::Ready => 1,
            SuggestionStatus::MissingContext => 2,
            SuggestionStatus::StaleContext => 3,
            SuggestionStatus::LookupFailed => 4,
        }
    }

    fn nx_suggestions_count(suggestions: &SuggestOutcome) -> usize {
        suggestions.suggestions.len()
    }

    fn nx_suggestions_at(
        suggestions: &SuggestOutcome,
        index: usize,
        kind: Out<i32>,
        (value, value_len): OutBytes,
        start: Out<u32>,
        end: Out<u32>,
        (replacement, replacement_len): OutBytes,
    ) -> FfiResult {
        let Some(suggestion) = suggestions.suggestions.get(index) else {
            let count = suggestions.suggestions.len();
            return Err(invalid(format!("there is no suggestion {index}: the page has {count}")));
        };
        kind.put(match suggestion.kind {
            SuggestionKind::Text => 1,
            SuggestionKind::LocalDirectoryLookup => 2,
        })?;
        value.put(&suggestion.value)?;
        start.put(suggestion.edit.start)?;
        end.put(suggestion.edit.end)?;
        replacement.put(&suggestion.edit.replacement)
    }

    fn nx_suggestions_continuation(
        suggestions: &SuggestOutcome,
        (continuation, continuation_len): MaybeOutBytes,
    ) -> bool {
        let text = suggestions.continuation.as_deref();
        text.map(|text| continuation.put(text)).is_some()
    }
}

export_free!(nx_suggestions_free, SuggestOutcome);
