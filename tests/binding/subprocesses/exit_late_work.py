"""Send more while the process ends, in the way that the second argument names."""

import logging
import multiprocessing
import sys
import threading

import nervix_ffi
from nervix_ffi._native import shutdown

logging.basicConfig()
uri, way = sys.argv[1:]


def open_producer(name):
    return nervix_ffi.connect(uri, domain="lab").open_producer(name, credit_batches=1)


class Finalizer:
    """Nothing consumes the batches of `gated`."""

    def __init__(self):
        self.send = getattr(open_producer("gated"), way)

    def __del__(self):
        try:
            for number in (1, 2):
                self.send([{"id": number}])
        except nervix_ffi.Error as error:
            print(type(error).__name__)


def write_after_the_main_thread():
    def write():
        threading.main_thread().join()
        for number in range(3):
            writer.write({"id": number})
        writer.close()
        print(writer.stats().completed, "completed")

    writer = open_producer("quick").writer(linger=3600)
    threading.Thread(target=write).start()


def open_after_the_main_thread():
    def write():
        global writer
        threading.main_thread().join()
        writer = open_producer("gated").writer(linger=3600)
        writer.write({"id": 1})

    threading.Thread(target=write).start()


def report_through(queue):
    global writer
    queue.put("started")
    writer = open_producer("gated").writer(on_failure=lambda failure: queue.put(len(failure.rows)))
    writer.write({"id": 1})


shutdown.EXIT_FLUSH_TIMEOUT_S = 60 if way == "callback" else 0
if way == "callback":
    writer = open_producer("quick").writer(
        linger=3600, on_failure=lambda failure: writer.write(failure.rows[0])
    )
    writer.write({"id": 1})
elif way == "thread":
    multiprocessing.get_context("fork").Process(target=write_after_the_main_thread).start()
elif way == "late open":
    multiprocessing.get_context("fork").Process(target=open_after_the_main_thread).start()
elif way == "queue":
    context = multiprocessing.get_context("fork")
    reports = context.Queue()
    context.Process(target=report_through, args=[reports]).start()
    reports.get()
    print(reports.get(timeout=20))
else:
    finalizer = Finalizer()
