"""Read a BLOCKING subscription and check for gaps. Arguments: server, row count."""

import sys

import nervix_ffi

with (
    nervix_ffi.connect(sys.argv[1], domain="lab", timeout=30) as session,
    session.subscribe("readings") as subscription,
):
    print("SUBSCRIBED", flush=True)
    seen = []
    while len(seen) < int(sys.argv[2]):
        event = subscription.next(timeout=60)
        seen += event.column("id").to_list()
    assert seen == list(range(len(seen))), "rows are missing"
    print("ALL", flush=True)
