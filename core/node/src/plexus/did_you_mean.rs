//! Spelling suggestions for unknown names.

/// Maximum names listed in a message.
const MAX_NAMES: usize = 10;

/// The known word that is nearest to a misspelt one, if it is near enough.
pub(crate) fn closest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let length = word.chars().count();
    let distance = |known: &str| strsim::osa_distance(&word.to_lowercase(), &known.to_lowercase());
    known
        .into_iter()
        .map(|known| (distance(known), known))
        .filter(|(distance, _)| *distance < length && *distance <= length.div_ceil(3))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, known)| known)
}

/// Returns a message suffix: the closest name, or else `lead` followed by the known names.
pub(crate) fn hint<'a>(
    name: &str,
    lead: &str,
    known: impl Iterator<Item = &'a str> + Clone,
) -> String {
    if let Some(suggestion) = closest(name, known.clone()) {
        return format!(": did you mean `{suggestion}`?");
    }
    let suffix = if known.clone().nth(MAX_NAMES).is_some() {
        " and more"
    } else {
        ""
    };
    let names: Vec<&str> = known.take(MAX_NAMES).collect();
    if names.is_empty() {
        return String::new();
    }
    format!(": {lead} {}{suffix}", names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_only_close_matches() {
        for (word, known, suggestion) in [
            ("INT64", ["U64", "I64"], Some("I64")),
            ("slae", ["sales", "sale"], Some("sale")),
            ("Sale", ["till", "sale"], Some("sale")),
            ("TEXT", ["STRING", "BYTES"], None),
            ("x", ["y", "z"], None),
        ] {
            assert_eq!(closest(word, known), suggestion, "{word}");
        }
    }

    #[test]
    fn lists_names_without_close_match() {
        let many_names = [
            "a1", "a2", "a3", "a4", "a5", "a6", "a7", "a8", "a9", "b1", "b2",
        ];
        assert_eq!(
            hint("colour", "the fields are", ["item", "cents"].into_iter()),
            ": the fields are item, cents"
        );
        assert!(hint("colour", "the fields are", many_names.into_iter()).ends_with("b1 and more"));
        assert_eq!(hint("colour", "the fields are", [].into_iter()), "");
    }
}
