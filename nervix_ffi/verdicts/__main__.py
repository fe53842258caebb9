"""List the unresolved writes of a journal."""

from __future__ import annotations

import os
import sys

from nervix_ffi._util import one_line, use_utf8_pipes
from nervix_ffi.verdicts._store import JournalError, Record, read_summary

_MAX_LISTED = 20

_TITLES = {
    "undetermined": "may have been accepted: check, then call journal.resolve",
    "unfinished": "not compensated: compensate manually, then call journal.mark_compensated",
    "unhandled": "rejected, and no handler has run: pass its kind to journal.add_compensation",
    "compensating": "being compensated, or cut short if the process has exited",
    "waiting": "queued",
    "sent": "in flight",
}


def main() -> None:
    """Print the number of writes in each state, and the oldest unresolved ones."""
    if len(sys.argv) != 2 or not os.path.isfile(sys.argv[1]):
        sys.exit("usage: python -m nervix_ffi.verdicts FILE, where FILE is a journal")
    try:
        # One more than is listed shows whether the list is complete.
        counts, unresolved = read_summary(sys.argv[1], _MAX_LISTED + 1)
    except JournalError as error:
        sys.exit(one_line(str(error)))
    print(", ".join(f"{count} {state}" for state, count in counts.items()) or "no writes")
    for name, records in unresolved.items():
        if records:
            print(f"\n{_TITLES[name]}")
        for record in records[:_MAX_LISTED]:
            _print_record(record)
        if len(records) > _MAX_LISTED:
            print("  and more")


def _print_record(record: Record) -> None:
    written = record.written_at.to_datetime().astimezone().isoformat(" ", "seconds")
    columns = record.batch_id, written, record.destination, record.kind, record.note
    print(one_line("  " + "  ".join(map(str, columns))))
    if record.code:
        print(one_line(f"    {record.code}: {record.reason}"))


if __name__ == "__main__":
    use_utf8_pipes()
    main()
