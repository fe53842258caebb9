"""Exit while daemon threads keep making calls."""

import sys
import threading

import nervix_ffi

session = nervix_ffi.connect(sys.argv[1], domain="lab")
subscription = session.subscribe("readings")


def connects():
    while True:
        with nervix_ffi.connect(sys.argv[1]) as other:
            other.execute("LIST DOMAINS;")


def executes():
    while True:
        session.execute("LIST DOMAINS;")


def iterates():
    for _ in subscription:
        pass


busy = threading.Barrier(7)


def begins(work):
    busy.wait()
    work()


for work in (connects, connects, connects, executes, executes, iterates):
    threading.Thread(target=begins, args=(work,), daemon=True).start()
busy.wait()
threading.Event().wait(float(sys.argv[2]))
