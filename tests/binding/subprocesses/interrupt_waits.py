"""Interrupt a connect, a command and a read, then keep using the same handles."""

import os
import signal
import socket
import threading
import time

import nervix_ffi
from nervix_ffi.testing import LoopbackNode

node = LoopbackNode(load=os.environ["GRAPH"])

session = nervix_ffi.connect(node.uri, domain="garden", timeout=30)


def interrupted(wait_until_blocked, call):
    sent = []

    def send():
        wait_until_blocked()
        sent.append(time.monotonic())
        signal.raise_signal(signal.SIGINT)

    thread = threading.Thread(target=send)
    try:
        thread.start()
        call()
    except KeyboardInterrupt:
        elapsed = time.monotonic() - sent[0]
        print(f"{elapsed:.3f} s")
        assert elapsed < 2
    else:
        raise AssertionError("KeyboardInterrupt was not raised")
    finally:
        thread.join()


mute = socket.create_server(("127.0.0.1", 0))
peers = []
interrupted(
    lambda: peers.append(mute.accept()),
    lambda: nervix_ffi.connect(f"http://127.0.0.1:{mute.getsockname()[1]}"),
)
peers[0][0].close()
mute.close()

node.control("delay", when="before")
execution = session.prepare("SHOW CREATE RELAY plants;")
interrupted(lambda: node.wait(held=1), execution.run)
node.control("release")
node.control("clear")
assert execution.run(timeout=30).completed

subscription = session.subscribe("smalls")
interrupted(lambda: node.wait(subscriptions=1), subscription.next)
node.publish("smalls", [{"id": 1, "note": "after"}], domain="garden")
assert subscription.next(timeout=30).rows() == [{"id": 1, "note": "after"}]
session.close()
node.stop()
