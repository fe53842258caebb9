"""Release handles while other threads read their views."""

import gc
import threading

from tests.stress.subprocesses import handles

ready = threading.Barrier(9)
failures = []


def read_views():
    try:
        ready.wait()
        for _ in range(200):
            handles.check_views()
            again = [memoryview(view)[:] for view in handles.views[:3]]
            del again
    except BaseException as error:
        failures.append(error)


threads = [threading.Thread(target=read_views) for _ in range(8)]
for thread in threads:
    thread.start()
ready.wait()
handles.submission._ticket.dismiss()
handles.delivery.close()
handles.session.close()
del (
    handles.event,
    handles.batch,
    handles.delivery,
    handles.producer,
    handles.other,
    handles.consumer,
    handles.execution,
    handles.domain_clock,
    handles.session,
    handles.subscription,
    handles.submission,
    handles.clock,
    handles.calls,
)
gc.collect()
for thread in threads:
    thread.join()
assert not failures, failures
handles.check_views()
print("DONE", flush=True)
