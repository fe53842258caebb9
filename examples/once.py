"""Run a command once, even if its reply is lost."""

import sys

import nervix_ffi

QUERY = "CREATE SCHEMA refund (item STRING, cents I64);"

# To learn the outcome of an earlier run, pass the reference that it printed.
reference = sys.argv[1] if len(sys.argv) > 1 else None

# The session reconnects and recovers the outcome for up to ten minutes.
with nervix_ffi.connect(domain="shop", retry_timeout=600) as session:
    command = session.prepare(QUERY, reference=reference)
    # Keep it first: without it, another run could apply the command twice.
    print("reference:", command.reference, flush=True)
    try:
        print(command.run().disposition)
    except nervix_ffi.UncertainError as error:
        sys.exit(f"The command may have run: {error}")
