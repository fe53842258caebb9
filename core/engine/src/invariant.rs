//! Invariants. Tests and fuzzers panic if one is broken. The library that ships continues.

/// Passes on the result of a lookup that cannot fail.
#[track_caller]
pub(crate) fn expected<T>(found: Option<T>) -> Option<T> {
    debug_assert!(found.is_some(), "an entry that must exist is missing");
    found
}

/// Subtracts from a total an amount that was added to it before.
#[track_caller]
pub(crate) fn deduct(total: &mut usize, amount: usize) {
    debug_assert!(amount <= *total, "{amount} is not part of {total}");
    *total = total.saturating_sub(amount);
}
