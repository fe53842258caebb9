"""Loads a graph into a fresh domain of a running server."""

from __future__ import annotations

import os
import uuid
from typing import Any

from nervix_ffi._native.log import logger
from nervix_ffi._native.settings import read_settings
from nervix_ffi._plan.sync import run_statements
from nervix_ffi._plexus.statements import naming_file, split
from nervix_ffi._sync.session import Session, connect
from nervix_ffi.errors import CommandFailed, Error
from nervix_ffi.testing._graph import IsolatedGraph


class ScratchDomain:
    """A uniquely named domain on a running server, with a test's graph loaded and started.

    This is what ``pytest --nervix-server`` uses; see the guide "Testing". Connectors are replaced
    as for ``LoopbackNode``, but processors run. Nervix cannot drop a domain, so use a disposable
    server.

    Args:
        server: An address or URL, as for ``nervix_ffi.connect``.
        load: A graph file or its text. Without one, the domain is empty.
        timeout: Seconds to wait for the connection, and for STOP at the end.

    Attributes:
        uri: The server's address, without credentials.
        domain: The generated name of the domain that the graph selects last.

    Raises:
        ConnectError: The server is unreachable or refused the credentials.
        CommandFailed: The server refused the graph.
    """

    def __init__(
        self, server: str, *, load: str | os.PathLike[str] | None = None, timeout: float = 10.0
    ) -> None:
        source = "START;" if load is None else load
        suffix = f"_{uuid.uuid4().hex[:12]}"
        graph = IsolatedGraph(source, loopback=False, start=True, suffix=suffix)
        # Resolved once, because the test may change the environment or its working directory.
        settings = read_settings(server, domain=None, username=None, password=None, ca_file=None)
        self._options: dict[str, Any] = {
            "username": settings.username or "",
            "password": settings.password if settings.username else "",
            "ca_file": os.path.abspath(settings.ca_file) if settings.ca_file else "",
        }
        self._server = server
        self._addresses = ",".join(settings.servers)
        self._timeout = timeout
        self.domain = graph.select_domain()
        self._domains = graph.domains
        session = self.connect(timeout=timeout)
        try:
            with session, naming_file(source):
                self.uri = session.server
                for stage in graph.stages:
                    statements = stage.statements
                    if stage.explicit:
                        statements = [*split("BEGIN;"), *statements, *split("COMMIT;")]
                    run_statements(session, statements, stage.domain, None)
            graph.warn()
        except BaseException:
            self.stop()
            raise

    def __enter__(self) -> ScratchDomain:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def __repr__(self) -> str:
        return f"<ScratchDomain {self.domain}>"

    @property
    def environ(self) -> dict[str, str]:
        """The environment variables that point ``nervix_ffi.connect()`` at ``domain``."""
        return environ_for(server=self._addresses, domain=self.domain, **self._options)

    def connect(self, **options: Any) -> Session:
        """Open a session in ``domain``. ``options`` are passed to ``nervix_ffi.connect``."""
        return connect(self._server, **{"domain": self.domain, **self._options, **options})

    def stop(self) -> None:
        """Stop the graph's domains, logging any failure. Calling it again has no effect."""
        while self._domains:
            name = self._domains.pop()
            try:
                with self.connect(domain=name, timeout=self._timeout) as session:
                    # STOP is refused if the test has already stopped the domain.
                    domains = session.domains(timeout=self._timeout)
                    if any(each.name == name and each.status != "stopped" for each in domains):
                        _force_stop(session, self._timeout)
            except Error as error:
                logger.warning("the test domain %s may still be running: %s", name, error)


def _force_stop(session: Session, timeout: float) -> None:
    """Stop the session's domain without waiting for emitters that have no consumer."""
    try:
        session.execute("STOP ENFORCE AFTER 0s;", timeout=timeout)
    except CommandFailed:
        session.execute("STOP;", timeout=timeout)  # Older servers lack the clause, and never wait.


def environ_for(**settings: str | None) -> dict[str, str]:
    """Return the variables for arguments of ``connect``. An empty one hides an inherited value."""
    return {f"NERVIX_{name.upper()}": value or "" for name, value in settings.items()}
