"""Keep using handles after the main thread has finished."""

import threading

import nervix_ffi
from tests.stress.subprocesses import handles


def work():
    main.join()
    handles.check_views()
    assert handles.execution.run(timeout=30).completed
    try:
        handles.consumer.next(timeout=0.5)
    except nervix_ffi.DeadlineError:
        assert handles.delivery.ack(timeout=30) is nervix_ffi.enums.Settlement.CONFIRMED
        assert handles.submission.result(timeout=30).completed
        print("DONE", flush=True)


main = threading.main_thread()
threading.Thread(target=work).start()
