"""Inject one seeded random fault per second, and undo it after a delay."""

from __future__ import annotations

import os
import random
import signal
import threading
import time
from collections.abc import Callable
from typing import Any

from nervix_ffi.testing import LoopbackError, LoopbackNode
from tests.stress.soak.graph import BEAT, DOMAIN, INGESTOR
from tests.stress.soak.ledger import Ledger

#: Seconds between two faults.
INTERVAL_S = 1.0
#: Clear untriggered faults and delayed requests after this many faults.
CLEAR_EVERY = 8

HOW: list[dict[str, Any]] = [
    {"how": "close"},
    {"how": "abort"},
    {"how": "reset", "code": 8},
    {"how": "reset", "code": 2},
    {"how": "goaway", "code": 0},
    {"how": "goaway", "code": 11},
    {"how": "status", "code": 14},
    {"how": "status", "code": 0},
]

REQUESTS = [
    "CommandRequest",
    "SubscribeRequest",
    "UnsubscribeRequest",
    "AttachTransactionRequest",
    "AttachDomainClockRequest",
    "DetachDomainClockRequest",
    "OpenIngestorRequest",
    "SubmitBatchRequest",
    "CloseIngestorRequest",
    "OpenEmitterRequest",
    "ReadEmitterBatchRequest",
    "SettleEmitterBatchRequest",
    "CloseEmitterRequest",
    "CancelRequest",
]

FRAMES = [
    "CommandOutcome",
    "SubscribeOutcome",
    "UnsubscribeOutcome",
    "AttachOutcome",
    "DomainClockAttachOutcome",
    "OpenIngestorOutcome",
    "SubmissionOutcome",
    "OpenEmitterOutcome",
    "ReadEmitterBatchOutcome",
    "SettleEmitterBatchOutcome",
    "CancelOutcome",
    "SubscriptionRows",
    "LeadershipObserved",
    "DomainsObserved",
    "DomainClockObserved",
    "DomainClockTicked",
    "ProducerAdmissionChanged",
]

CORRUPTIONS = [
    "identifier",
    "root_offset",
    "vtable",
    "union_tag",
    "union_none",
    "enum",
    "required",
    "utf8",
    "oversize",
    "truncated",
    "short",
]

BAD_PARTS = [
    "other_request",
    "other_total",
    "total_above_limit",
    "first_offset",
    "offset_gap",
    "empty_chunk",
    "overrun",
    "malformed",
]

#: Forced replies that are truthful when the request is not executed.
NOT_DONE: list[tuple[str, str]] = [
    ("SubmitBatchRequest", "Busy"),
    ("SubmitBatchRequest", "Suspended"),
    ("SettleEmitterBatchRequest", "StaleReference"),
    ("ReadEmitterBatchRequest", "EmitterConsumerEnded"),
    ("AttachDomainClockRequest", "RequestFailed"),
    ("DetachDomainClockRequest", "RequestFailed"),
    ("OpenIngestorRequest", "EndpointUnavailable"),
    ("OpenEmitterRequest", "EndpointUnavailable"),
]
PERHAPS_DONE: list[tuple[str, str]] = [
    ("SubmitBatchRequest", "AckTimedOut"),
    ("SubmitBatchRequest", "Rejected"),
    ("SubmitBatchRequest", "Interrupted"),
    ("SubmitBatchRequest", "OwnerLost"),
]


class Faults:
    """The fault injection thread."""

    def __init__(self, node: LoopbackNode, ledger: Ledger, seed: int) -> None:
        self._node = node
        self._ledger = ledger
        self._rng = random.Random(f"faults {seed}")
        self._names = list(node.nodes)
        self._undo: list[tuple[float, Callable[[], None]]] = []
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name="faults", daemon=True)
        self._kinds: list[Callable[[], str]] = [
            self._cut,
            self._cut,
            self._cut_at_a_frame,
            self._cut_at_a_frame,
            self._cut_at_a_frame,
            self._end,
            self._move_leader,
            self._move_leader,
            self._no_leader,
            self._stop_a_node,
            self._refuse_connections,
            self._unavailable,
            self._delay,
            self._delay,
            self._hold,
            self._drop_a_reply,
            self._drop_a_reply,
            self._reject,
            self._refuse_subscriptions,
            self._unknown_outcome,
            self._redirect_to_unreachable,
            self._wrong_reference,
            self._answer,
            self._answer,
            self._suspend,
            self._end_an_endpoint,
            self._describe_otherwise,
            self._corrupt,
            self._corrupt,
            self._parts,
            self._silence,
            self._freeze,
            self._restart_the_clock,
            self._transaction,
        ]

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Stop injecting and undo all active faults."""
        self._stopped.set()
        self._thread.join()

    def _run(self) -> None:
        try:
            due = time.monotonic()
            for number in range(1, 1 << 62):
                due += INTERVAL_S
                while (wait := due - time.monotonic()) > 0:
                    if self._stopped.wait(min(wait, 0.05)):
                        return
                    self._undo_due(time.monotonic())
                if number % CLEAR_EVERY == 0:
                    self._control("clear")
                self._ledger.fault(self._rng.choice(self._kinds)())
        except BaseException as error:
            self._ledger.fail(f"fault injection crashed: {error!r}")
        finally:
            self._undo_due(float("inf"))
            self._control("clear")

    def _undo_due(self, now: float) -> None:
        due = [undo for at, undo in self._undo if at <= now]
        self._undo = [(at, undo) for at, undo in self._undo if at > now]
        for undo in due:
            undo()

    def _later(self, action: str, /, max_delay: float = 3.0, **body: Any) -> None:
        self._undo.append(
            (
                time.monotonic() + self._rng.uniform(0.2, max_delay),
                lambda: self._control(action, **body),
            )
        )

    def _control(self, action: str, /, **body: object) -> None:
        self._node.control(action, **body)

    # ---- faults; each returns its label

    def _cut(self) -> str:
        scope = self._rng.choice([{}, {"node": self._rng.choice(self._names)}])
        self._control("cut", **self._rng.choice(HOW), **scope)
        return "cut"

    def _cut_at_a_frame(self) -> str:
        direction = self._rng.choice(["in", "out"])
        kind = self._rng.choice(REQUESTS if direction == "in" else FRAMES)
        when = self._rng.choice(["before", "after"])
        how = self._rng.choice(HOW)
        nth = self._rng.randint(1, 4)
        self._control("cut", direction=direction, kind=kind, when=when, nth=nth, **how)
        return f"cut {when} a frame"

    def _end(self) -> str:
        reason = self._rng.choice(["ServerShuttingDown", "ProtocolViolated", "LeaderRedirect"])
        leader = {"leader": self._rng.choice(self._names)} if reason == "LeaderRedirect" else {}
        self._control("end", reason=reason, **leader)
        return "end"

    def _move_leader(self) -> str:
        self._control("leader", leader=self._rng.choice(self._names))
        return "leader moves"

    def _no_leader(self) -> str:
        self._control("leader", leader=None)
        self._later("leader", max_delay=2.0, leader=self._rng.choice(self._names))
        return "no leader"

    def _stop_a_node(self) -> str:
        name = self._rng.choice(self._names)
        self._control("node", node=name, state="stopped")
        self._later("node", node=name, state="running")
        # Without a new leader, a stopped leader resumes leading when it restarts.
        if self._rng.random() < 0.5:
            self._control(
                "leader",
                leader=self._rng.choice([other for other in self._names if other != name]),
            )
        return "node stops"

    def _refuse_connections(self) -> str:
        mode = self._rng.choice(["refuse", "stall"])
        everywhere = self._rng.random() < 0.3
        scope: dict[str, Any] = {} if everywhere else {"node": self._rng.choice(self._names)}
        self._control("accept", mode=mode, **scope)
        self._later("accept", mode="accept", **scope)
        self._control("cut", how="abort", **scope)
        return "connections refused" if mode == "refuse" else "connections stalled"

    def _unavailable(self) -> str:
        self._control("auth", answer="unavailable", count=self._rng.randint(1, 3))
        self._control("cut", how="abort")
        return "unavailable"

    def _delay(self) -> str:
        kind, when = self._rng.choice(REQUESTS[:-1]), self._rng.choice(["before", "after"])
        self._control(
            "delay",
            kind=kind,
            when=when,
            millis=self._rng.randint(1, 800),
            count=self._rng.randint(1, 4),
        )
        return "delay"

    def _hold(self) -> str:
        kind, when = self._rng.choice(REQUESTS[:-1]), self._rng.choice(["before", "after"])
        self._control("delay", kind=kind, when=when, count=self._rng.randint(1, 2))
        self._later("release")
        return "held until released"

    def _drop_a_reply(self) -> str:
        self._control("drop_reply", kind=self._rng.choice(REQUESTS[:-1]))
        return "reply dropped"

    def _reject(self) -> str:
        reason = self._rng.choice(["TooManyRequestsInFlight", "ServerBusy", "ReplyTooLarge"])
        kind = (
            "CommandRequest"
            if reason == "ReplyTooLarge"
            else self._rng.choice(["CommandRequest", "SubscribeRequest"])
        )
        self._control("reject", kind=kind, reason=reason, count=self._rng.randint(1, 2))
        return "rejected"

    def _refuse_subscriptions(self) -> str:
        self._control("refuse_subscribe", count=self._rng.randint(1, 2))
        self._control("cut", how="abort")
        return "subscription refused"

    def _unknown_outcome(self) -> str:
        cause = self._rng.choice(["LeadershipLost", "StillApplying", "NotYetAuthoritative"])
        count = self._rng.randint(1, 3)
        execute = self._rng.random() < 0.5
        self._control(
            "disposition", disposition="OutcomeUnknown", cause=cause, execute=execute, count=count
        )
        return "outcome unknown"

    def _redirect_to_unreachable(self) -> str:
        where = self._rng.choice(
            [
                {},
                {"leader": "elsewhere", "grpc_uri": ""},
                {"leader": "elsewhere", "grpc_uri": "http://127.0.0.1:1"},
            ]
        )
        self._control(
            "disposition", disposition="LeaderRedirect", count=self._rng.randint(1, 2), **where
        )
        return "redirect to unreachable leader"

    def _wrong_reference(self) -> str:
        self._control("wrong_reference", reference="0199aaaa-0000-7000-8000-000000000000")
        return "wrong reference"

    def _answer(self) -> str:
        execute = self._rng.random() < 0.5
        kind, answer = self._rng.choice(NOT_DONE + 2 * PERHAPS_DONE)
        body = {"execute": execute} if (kind, answer) in PERHAPS_DONE else {}
        self._control(
            "answer", **{"kind": kind, "with": answer, "count": self._rng.randint(1, 2), **body}
        )
        return "answer forced"

    def _suspend(self) -> str:
        self._control("suspend", domain=DOMAIN, ingestor=INGESTOR)
        self._later("resume", max_delay=1.0, domain=DOMAIN, ingestor=INGESTOR)
        return "ingestor suspended"

    def _end_an_endpoint(self) -> str:
        if self._rng.random() < 0.5:
            self._control("end_consumer")
            return "consumers ended"
        self._control("end_producer", reason=self._rng.choice(["Relocated", "OwnerLost"]))
        return "producers ended"

    def _describe_otherwise(self) -> str:
        kind = self._rng.choice(["OpenIngestorRequest", "OpenEmitterRequest"])
        self._control(
            "describe_otherwise",
            kind=kind,
            change=self._rng.choice(["Generation", "Contract", "AckTimeout"]),
        )
        self._control("cut", how="abort")
        return "endpoint described otherwise"

    def _corrupt(self) -> str:
        self._control("corrupt", what=self._rng.choice(CORRUPTIONS), kind=self._rng.choice(FRAMES))
        return "frame corrupted"

    def _parts(self) -> str:
        if self._rng.random() < 0.5:
            self._control("parts", bytes=self._rng.randint(1, 40), notices=True, count=3)
            return "reply in parts"
        self._control("parts", bad=self._rng.choice(BAD_PARTS))
        return "reply in bad parts"

    def _silence(self) -> str:
        scope = self._rng.choice([{}, {"node": self._rng.choice(self._names)}])
        self._control("silence", **scope)
        self._later("silence", max_delay=6.0, silent=False, **scope)
        return "connections silent"

    def _freeze(self) -> str:
        os.kill(self._node.pid, signal.SIGSTOP)
        try:
            time.sleep(self._rng.uniform(0.1, 2.0))
        finally:
            os.kill(self._node.pid, signal.SIGCONT)
        return "everything frozen"

    def _restart_the_clock(self) -> str:
        if self._rng.random() < 0.5:
            self._control("clock_installed", domain=BEAT, installed=False)
            self._later("clock_installed", max_delay=1.0, domain=BEAT, installed=True)
            return "clock not installed"
        self._control("execute", domain=BEAT, statement="STOP;")
        self._control("execute", domain=BEAT, statement="START;")
        return "clock restarted"

    def _transaction(self) -> str:
        action = self._rng.choice(["detach", "detach", "expire", "take_over"])
        try:
            self._control("transaction", action=action)
        except LoopbackError:
            return "no transaction to disturb"
        return f"transaction: {action}"
