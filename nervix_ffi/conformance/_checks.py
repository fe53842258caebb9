"""Settings and assertions shared by the probes."""

from __future__ import annotations

import threading
from collections.abc import Callable, Generator, Mapping
from typing import TypeAlias, TypeVar

import nervix_ffi

#: The limit for any wait that is expected to succeed.
TIMEOUT_S = 60.0
#: The length of a wait that is expected to be cancelled or to expire.
SHORT_WAIT_S = 0.05

ENVIRONMENT_PREFIX = "NERVIX_PROBE_"

#: A running probe. It yields the lines of its report.
Report: TypeAlias = Generator[str, None, None]

E = TypeVar("E", bound=nervix_ffi.Error)


class ProbeFailed(Exception):
    """A conformance check failed."""


class ProbeSettings(dict[str, str]):
    """The ``NERVIX_PROBE_*`` variables, without their prefix."""

    @classmethod
    def from_environment(cls, environment: Mapping[str, str]) -> ProbeSettings:
        return cls(
            (name.removeprefix(ENVIRONMENT_PREFIX), value)
            for name, value in environment.items()
            if name.startswith(ENVIRONMENT_PREFIX)
        )

    def __missing__(self, name: str) -> str:
        raise ProbeFailed(f"{ENVIRONMENT_PREFIX}{name} is not set; set it, or pass --node")

    def connect(self) -> nervix_ffi.Session:
        return nervix_ffi.connect(
            self["GRPC_URI"],
            domain=self["DOMAIN"],
            username=self["USERNAME"],
            password=self["PASSWORD"],
            ca_file=self.get("CA_FILE"),
            timeout=TIMEOUT_S,
        )


def check(condition: bool, problem: str) -> None:
    if not condition:
        raise ProbeFailed(problem)


def expect_error(kind: type[E], call: Callable[..., object], *args: object, **kwargs: object) -> E:
    """Return the error that a call must raise."""
    try:
        call(*args, **kwargs)
    except kind as error:
        return error
    raise ProbeFailed(f"{call.__qualname__} did not raise {kind.__name__}")


def expect_cancelled(wait: Callable[..., object]) -> None:
    """Check that another thread can cancel a blocked call."""
    token = nervix_ffi.CancelToken()
    timer = threading.Timer(SHORT_WAIT_S, token.trigger)
    timer.start()
    expect_error(nervix_ffi.CancelledError, wait, timeout=TIMEOUT_S, cancel=token)
    timer.join()


def expect_deadline(wait: Callable[..., object], *args: object) -> None:
    """Check that a blocked call times out."""
    expect_error(nervix_ffi.DeadlineError, wait, *args, timeout=SHORT_WAIT_S)
