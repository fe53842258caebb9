"""List the unresolved writes of a journal."""

from __future__ import annotations

import os
import sys
from contextlib import closing

from nervix_ffi._util import one_line, use_utf8_pipes
from nervix_ffi.verdicts._store import JournalFile

_SECTIONS = {
    "state = 'undetermined'": "may have been accepted: check, then call journal.resolve",
    "state = 'rejected' AND compensation = 'unfinished'": (
        "not compensated: compensate manually, then call journal.mark_compensated"
    ),
    "state = 'waiting'": "queued",
    "state = 'sent'": "in flight",
}


def main() -> None:
    """Print the number of writes in each state, and the oldest unresolved ones."""
    if len(sys.argv) != 2 or not os.path.exists(sys.argv[1]):
        sys.exit("usage: python -m nervix_ffi.verdicts FILE, where FILE is a journal")
    with closing(JournalFile(sys.argv[1])) as file:
        counts = file.select("count(*), state", "TRUE GROUP BY state")
        print(", ".join(f"{count} {state}" for count, state in counts) or "no writes")
        for where, title in _SECTIONS.items():
            records = file.records(f"{where} ORDER BY number LIMIT 20")
            if records:
                print(f"\n{title}")
            for record in records:
                written = record.written_at.to_datetime().astimezone().isoformat(" ", "seconds")
                columns = record.batch_id, written, record.destination, record.kind, record.note
                print(one_line("  " + "  ".join(columns)))
                if record.code:
                    print(one_line(f"    {record.code}: {record.reason}"))


if __name__ == "__main__":
    use_utf8_pipes()
    main()
