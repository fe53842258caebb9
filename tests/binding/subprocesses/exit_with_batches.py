"""End without closing a producer, in the way that the second argument names."""

import atexit
import logging
import multiprocessing
import os
import sys

uri, way = sys.argv[1:]
if way == "later hook":
    atexit.register(lambda: submit())  # Hooks run in reverse, so this one follows the package's.

import nervix_ffi  # noqa: E402


def submit() -> None:
    global producers
    logging.basicConfig()
    session = nervix_ffi.connect(uri, domain="lab")
    producers = [session.open_producer(name) for name in ("gated", "gated", "gated", "quick")]
    for producer in producers:
        producer.submit([{"id": 1}])


if __name__ == "__main__":
    if way in multiprocessing.get_all_start_methods():
        child = multiprocessing.get_context(way).Process(target=submit)
        child.start()
        child.join()
    elif way == "return":
        submit()
    elif way == "task runner":
        if os.fork() == 0:
            atexit._clear()
            submit()
            atexit._run_exitfuncs()
            os._exit(0)
        os.wait()
