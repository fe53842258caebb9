"""Share an emitter between Ray actors, until it is idle for ten seconds."""

import os
from typing import Any

import ray

import nervix_ffi


class Worker:
    def run(self, server: str) -> int:
        rows = 0
        with (
            nervix_ffi.connect(server, domain="shop") as session,
            session.open_consumer("ledger", credit_bytes=2 << 20) as ledger,
        ):
            for delivery in ledger.deliveries(idle_timeout=10):
                with delivery:
                    rows += len(delivery.rows())
        return rows


server = os.environ["NERVIX_SERVER"]
workers: list[Any] = [ray.remote(Worker).remote() for _ in range(2)]
print(sum(ray.get([worker.run.remote(server) for worker in workers])))
