"""Open one handle of each kind on import. Programs delete attributes to release them."""

import sys
from functools import partial

import nervix_ffi

FIELDS = "id U64, note STRING OPTIONAL"
ROWS = [{"id": 1, "note": "kept"}]

session = nervix_ffi.connect(sys.argv[1], domain="lab", timeout=30)
subscription = session.subscribe("readings", timeout=30)
execution = session.prepare("SHOW CLUSTER STATUS;")
producer = session.open_producer("gated", FIELDS, timeout=30)
other = session.open_producer("quick", FIELDS, timeout=30)
consumer = session.open_consumer("out", FIELDS, timeout=30)
clock = session.attach_clock("beat", timeout=30)
domain_clock = clock.read()
batch = producer.batch(ROWS)
submission = producer.submit(batch, timeout=30)
delivery = consumer.next(timeout=30)
outcome = session.execute("SHOW CLUSTER STATUS;", timeout=30)
print("OPEN", flush=True)
sys.stdin.readline()
event = subscription.next(timeout=30)
views = [
    event.frame,
    batch.ipc,
    delivery.batch().ipc,
    event.to_arrow(),
    batch.to_arrow(),
    delivery.to_arrow(),
]

calls = {
    "read": subscription.next,
    "read any": session.next_event,
    "run": execution.run,
    "tick": clock.next,
    "outcome": submission.result,
    "deliver": consumer.next,
    "suggest": partial(session.suggest, "CREATE "),
    "submit": partial(producer.submit, batch),
    "settle": delivery.ack,
    "close": other.close,
}


def check_views():
    """Check that the views still contain their original data."""
    assert bytes(views[0][4:8]) in (b"NXSM", b"NXEL")
    assert bytes(views[1][:4]) == bytes(views[2][:4]) == b"\xff" * 4
    assert [item.num_rows for item in views[3:]] == [1, 1, 1]
    assert views[4].column("note").to_pylist() == views[5].column("note").to_pylist() == ["kept"]
