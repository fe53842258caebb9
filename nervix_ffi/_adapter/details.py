"""Details of events and outcomes that only later generations report."""

from __future__ import annotations

from functools import partial

from nervix_ffi._adapter.routing import REPLACEMENTS, replacement
from nervix_ffi._native.library import CData, official
from nervix_ffi._native.marshal import check


@replacement
def nxx_event_end_reason(event: CData, reason: CData) -> bool:
    available = hasattr(official, "nx_event_end_reason")
    if available:
        check(official.nx_event_end_reason(event, reason))
    return available


def _read_restoration(
    prefix: str, event: CData, cause: CData, message: CData, length: CData, delay: CData
) -> bool:
    """Read a RESTORATION_FAILED event, if the library has the functions for it."""
    for part, out in ("cause", [cause]), ("message", [message, length]), ("retry_after", [delay]):
        function = getattr(official, f"{prefix}_restoration_{part}", None)
        if function is None:
            return False
        check(function(event, *out))
    return True


REPLACEMENTS["nxx_event_restoration"] = partial(_read_restoration, "nx_event")
REPLACEMENTS["nxx_clock_event_restoration"] = partial(_read_restoration, "nx_clock_event")

if hasattr(official, "nx_outcome_upload_failure"):
    REPLACEMENTS["nxx_outcome_upload_failure"] = official.nx_outcome_upload_failure
