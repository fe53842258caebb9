"""Starts a loopback node and drives it through its control endpoint."""

from __future__ import annotations

import json
import math
import os
import subprocess
import tempfile
import threading
import time
import urllib.parse
import weakref
from collections.abc import Iterable, Sequence
from contextlib import closing
from dataclasses import replace
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from nervix_ffi._data.batch import BatchData, to_batch
from nervix_ffi._data.schema import batch_schema
from nervix_ffi._native.lexer import redact
from nervix_ffi._native.library import library
from nervix_ffi._plan.outline import Outline
from nervix_ffi._plexus.statements import Statement
from nervix_ffi._sync.session import Session, connect
from nervix_ffi._util.platform import NODE_FILE, OWN_PROCESS_GROUP
from nervix_ffi.errors import Error
from nervix_ffi.testing._graph import IsolatedGraph, is_check
from nervix_ffi.testing._server import environ_for

#: The environment variable that overrides the path of the node executable.
VARIABLE = "NERVIX_LOOPBACK"

#: Longer than any of the node's own timeouts.
_CONTROL_TIMEOUT_S = 660.0

_PACKAGED = Path(__file__).resolve().parent.parent / NODE_FILE

#: The demo shop's graph, in the language of each protocol version.
_SHOP_GRAPHS = Path(__file__).with_name("shop.plexus"), Path(__file__).with_name("shop.nspl")


class LoopbackError(Exception):
    """The node did not start or refused a request.

    Attributes:
        status: The HTTP status from the control endpoint, or None if there was no response.
        unsupported: The feature of Plexus that the node lacks, if it refused a statement for that.
    """

    def __init__(
        self, message: str, status: int | None = None, unsupported: str | None = None
    ) -> None:
        super().__init__(message)
        self.status = status
        self.unsupported = unsupported


def binary() -> Path:
    """Return the path of the node executable, or raise LoopbackError if it is missing."""
    override = os.environ.get(VARIABLE)
    path = Path(override) if override else _PACKAGED
    if not path.is_file():
        packaged = f"part of this package; {VARIABLE} can name another"
        where = f"named by {VARIABLE}" if override else packaged
        raise LoopbackError(
            f"there is no loopback node at {path} ({where}); install the package to build it"
        )
    return path


def default_protocol() -> str:
    """Return the protocol version of a loopback node that is given none.

    That is ``NERVIX_LOOPBACK_PROTOCOL`` if it is set. Otherwise it is ``"nxel"``, or ``"nxsm"``
    with an official library of generation 1, which reads no other (guide: "Other libraries").
    """
    return os.environ.get("NERVIX_LOOPBACK_PROTOCOL") or library_protocol()


def library_protocol() -> str:
    """Return the newest protocol version that the loaded library reads."""
    return "nxsm" if not library().bundled and library().generation == 1 else "nxel"


def shop_graph(protocol: str) -> Path:
    """Return the demo shop's graph for a protocol version. A mixed cluster loads ``nxel``."""
    newer, older = _SHOP_GRAPHS
    return newer if "nxel" in protocol else older


class LoopbackNode:
    """An in-memory test double for a Nervix server, in a subprocess that listens on 127.0.0.1.

    >>> from nervix_ffi.testing import LoopbackNode
    >>> GRAPH = '''
    ... CREATE UNPACED DOMAIN shop;
    ... USE shop;
    ... CREATE SCHEMA sale (item STRING, cents I64);
    ... CREATE RELAY sales SCHEMA sale UNBRANCHED;
    ... START;
    ... '''
    >>> with LoopbackNode(load=GRAPH) as node, node.connect() as session:
    ...     subscription = session.subscribe("sales")
    ...     reply = node.publish("sales", [{"item": "lamp", "cents": 4200}])
    ...     subscription.next(timeout=10).rows()
    [{'item': 'lamp', 'cents': 4200}]

    The node stops when the block ends, on ``stop()``, or when this process exits.

    Args:
        nodes: The number of nodes in the cluster.
        user: The user name that goes with ``password``.
        password: If given, sessions must authenticate.
        tls_cert: A PEM certificate file, to serve sessions over TLS.
        tls_key: The PEM file of its private key.
        load: A graph file or its text. Connector ingestors become client ingestors, and a
            PartialGraphWarning names what does not run. See the guide "Testing".
        start: Whether to start the graph if it has no START.
        protocol: The protocol version, ``"nxel"`` or the older ``"nxsm"``, or one for each node.
            Defaults to ``default_protocol()``.
        options: Extra command-line arguments for the node.
        timeout: Seconds to wait for the node to start.

    Raises:
        LoopbackError: The node did not start, or refused the graph.
    """

    def __init__(
        self,
        nodes: int = 1,
        *,
        user: str = "default",
        password: str | None = None,
        tls_cert: str | os.PathLike[str] | None = None,
        tls_key: str | os.PathLike[str] | None = None,
        load: str | os.PathLike[str] | None = None,
        start: bool = False,
        protocol: str | Sequence[str] | None = None,
        options: Sequence[str] = (),
        timeout: float = 30.0,
    ) -> None:
        if isinstance(nodes, str | os.PathLike):
            raise TypeError("the first argument is the number of nodes; pass a graph as load=")
        #: Defaults for ``connect``. Empty values hide variables that are meant for another server.
        self._credentials: dict[str, Any] = {
            "username": "" if password is None else user,
            "password": password or "",
            "ca_file": "" if tls_cert is None else os.path.abspath(tls_cert),
        }
        command = [str(binary()), "--listen", "127.0.0.1:0", "--exit-with-parent"]
        command += ["--nodes", str(nodes)]
        # Other users can read the node's arguments, but not its environment.
        accounts = json.dumps({} if password is None else {user: password})
        for option, file in (("--tls-cert", tls_cert), ("--tls-key", tls_key)):
            if file is not None:
                command += [option, os.fspath(file)]
        protocol = protocol or default_protocol()
        protocol = protocol if isinstance(protocol, str) else ",".join(protocol)
        command += ["--protocol", protocol]
        if load is not None and os.fspath(load) in map(os.fspath, _SHOP_GRAPHS):
            load = shop_graph(protocol)
        try:
            graph = None if load is None else IsolatedGraph(load, loopback=True, start=start)
        except (OSError, ValueError) as error:
            raise LoopbackError(f"cannot load the graph: {error}") from error
        if graph is not None:
            command.append("--hold")  # A reconnecting client must not see a half-loaded graph.
        with tempfile.TemporaryFile() as errors:
            # A new session keeps the terminal's Ctrl-C from reaching the node.
            process = subprocess.Popen(
                [*command, *options],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                env=os.environ | {"NERVIX_LOOPBACK_ACCOUNTS": accounts},
                **OWN_PROCESS_GROUP,
            )
            self._finish = weakref.finalize(self, _stop, process, os.getpid())
            deadline = time.monotonic() + timeout
            line = _first_line(process, timeout)
            if not line:
                timed_out = time.monotonic() >= deadline
                self.stop()
                errors.seek(0)
                reason = errors.read().decode("utf-8", "replace").strip()
                if not reason and timed_out:
                    reason = f"no output within {timeout} seconds"
                reason = reason or f"it exited with status {process.returncode} and no message"
                raise LoopbackError(f"the loopback node did not start: {reason}")
        started = json.loads(line)
        self._process = process
        #: The session URI of each node by its name.
        self.nodes: dict[str, str] = {node["name"]: node["uri"] for node in started["nodes"]}
        self._leader = started["leader"]
        self._control = urllib.parse.urlsplit(started["control"])
        self._domain = None if graph is None else graph.domain
        if graph is not None:
            try:
                self._load_graph(graph)
                graph.warn()
            except BaseException:
                self._finish()
                raise

    def _load_graph(self, graph: IsolatedGraph) -> None:
        uploads = []
        for stage in graph.stages:
            for statement in stage.statements:
                if statement.kind == "UPLOAD RESOURCE":
                    uploads.append((statement, stage.domain))
                else:
                    self._load(graph, statement, stage.domain)
        self.control("serve")
        for statement, domain in uploads:  # These need a session, and no model here uses them.
            self._load(graph, statement, domain)

    def _load(self, graph: IsolatedGraph, statement: Statement, domain: str | None) -> None:
        outline = Outline(statement.text)
        head = outline.head
        try:
            if head.verb == "upload":
                with self.connect(domain=domain or "") as session:
                    session.execute(statement.text)
            else:
                # Unlike a session, the control endpoint leaves the node's counters at zero.
                scope = {} if domain is None else {"domain": domain}
                action = "check_subscription" if head.kind == "subscription" else "execute"
                self.control(action, statement=statement.text, **scope)
        except (LoopbackError, Error) as error:
            if head.verb in ("alter", "drop") and graph.is_omitted(head):
                return
            feature = error.unsupported if isinstance(error, LoopbackError) else None
            if is_check(outline) and (feature or graph.mentions_omitted(outline)):
                return
            lacks = f"the loopback node lacks {feature}"
            # Every valid CREATE of another kind is either supported or already left out.
            if feature and head.verb == "create" and head.kind in ("ingestor", "emitter"):
                graph.omit(head, lacks)
            elif feature and head.verb == "alter" and head.kind:
                graph.omit_change(head, f"{lacks}, and keeps the original definition")
            elif feature and head.verb == "start":
                graph.omit_change(head, f"{lacks}, and starts now at the normal rate")
                self._load(graph, replace(statement, text="START;"), domain)
            elif feature and " ".join(outline.words).startswith(feature.lower()):
                graph.omit_statement(outline, "needs a Nervix server")
            else:
                location = f"{graph.file or 'load'}:{statement.line}: {head}"
                reason = redact(str(error), statement.text)
                raise LoopbackError(f"cannot load the graph: {location}: {reason}") from None

    def __enter__(self) -> LoopbackNode:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def __repr__(self) -> str:
        return f"<LoopbackNode {self.uri}>"

    @property
    def pid(self) -> int:
        """The node's process ID."""
        return self._process.pid

    @property
    def uris(self) -> list[str]:
        """The session URI of each node."""
        return list(self.nodes.values())

    @property
    def uri(self) -> str:
        """The session URI of the first node."""
        return self.uris[0]

    @property
    def leader(self) -> str:
        """The session URI of the initial leader."""
        return self.nodes.get(self._leader, self.uri)

    @property
    def followers(self) -> list[str]:
        """The session URIs of the other nodes."""
        return [uri for uri in self.uris if uri != self.leader]

    def stop(self) -> None:
        """Stop the node. Calling it again has no effect."""
        self._finish()

    @property
    def domain(self) -> str | None:
        """The domain that the graph selects last, or else the node's only domain."""
        domains = [self._domain] if self._domain else self._request("GET", "health")["domains"]
        return str(domains[0]) if len(domains) == 1 else None

    @property
    def environ(self) -> dict[str, str]:
        """The environment variables that point ``nervix_ffi.connect()`` at this node."""
        return environ_for(server=self.uri, domain=self.domain, **self._credentials)

    def connect(self, **options: Any) -> Session:
        """Open a blocking session to the first node, with its credentials and ``domain``.

        Args:
            **options: Arguments for ``nervix_ffi.connect``, which override those defaults.
        """
        return connect(self.uri, **{"domain": self.domain or "", **self._credentials, **options})

    def publish(
        self, relay: str, data: BatchData, *, domain: str | None = None, cast: bool = False
    ) -> dict[str, Any]:
        """Put rows directly into a relay, bypassing its ingestors.

        Args:
            relay: The name of the relay.
            data: Anything that ``Producer.submit`` accepts.
            domain: Defaults to the node's ``domain``.
            cast: Whether to convert columns of other types.

        Returns:
            The number of rows published, as ``{"rows": n}``.

        Raises:
            InvalidArgumentError: The rows do not match the relay's schema.
            LoopbackError: The node refused the rows.
        """
        domain = self.domain if domain is None else domain
        if domain is None:
            raise LoopbackError(
                "the node has no domain, or several, and its script selects none: pass domain="
            )
        query = urllib.parse.urlencode({"domain": domain.lower(), "relay": relay.lower()})
        action = f"publish?{query}"
        schema = batch_schema(self._request("GET", action)["fields"])
        return self._request("POST", action, to_batch(schema, data, cast).ipc)

    def control(self, action: str, /, **body: object) -> dict[str, Any]:
        """Send a request to the control endpoint and return its JSON reply.

        Common actions and their parameters:

        * ``execute``: run ``statement`` in ``domain``. The reply has a ``message``.
        * ``cut``: drop connections now, or at the frame that ``direction``, ``kind`` and ``when``
          select.
        * ``accept``: set the ``mode`` for new connections to "accept", "refuse" or "stall".
        * ``node``: set the ``state`` of ``node`` to "stopped" or "running".
        * ``leader``: move leadership to ``leader``, a node name or None.

        Most faults also accept the filters ``session``, ``node``, ``kind``, ``nth`` and ``count``.

        Args:
            action: An action from the guide "Inject faults".
            **body: The action's parameters.

        Raises:
            LoopbackError: The node refused the request.
        """
        return self._request("POST", action, json.dumps(body).encode("utf-8"))

    def counts(self, *, references: Iterable[str] | None = None) -> dict[str, Any]:
        """Return the node's counters of frames, requests, connections and sessions.

        Args:
            references: Report only these commands and the open sessions, for a shorter reply.

        Returns:
            A dict with these keys, which the contributor page "Fault injection" describes.

            * ``connections``: ``opened``, ``open`` and ``refused``.
            * ``sessions``: ``opened``, ``open``, ``ended`` by cause, and a ``list`` of sessions.
            * ``frames``: ``in`` and ``out``, each by frame kind.
            * ``calls``: other gRPC calls and authentication failures, by kind.
            * ``executed`` and ``applied``: commands, by execution reference.
            * ``batches``: ``received``, ``resent``, ``forbidden_resends`` and ``contents``.
            * ``published_rows``: the total number of rows published.
            * ``subscriptions``, ``clocks``, ``producers``, ``consumers``, ``outstanding_batches``,
                ``parked_reads``, ``blocked_publications`` and ``held``: current counts.
            * ``violations`` and ``forbidden_in_transaction``: protocol errors by clients.
        """
        if references is None:
            return self._request("GET", "counts")
        return self.control("counts", references=list(references))

    def transactions(self) -> list[dict[str, Any]]:
        """Return every transaction, with its state, owner and statements."""
        entries: list[dict[str, Any]] = self._request("GET", "transactions")["transactions"]
        return entries

    def batches(self) -> list[dict[str, Any]]:
        """Return each distinct batch received, oldest first, with its outcomes."""
        entries: list[dict[str, Any]] = self._request("GET", "batches")["batches"]
        return entries

    def trace(self, since: int = 0) -> dict[str, Any]:
        """Return the trace ``entries`` from number ``since``, and the ``next`` number."""
        return self._request("GET", f"journal?since={since}")

    def wait(
        self, *, timeout: float = 30.0, references: Iterable[str] | None = None, **counts: object
    ) -> dict[str, Any]:
        """Wait until counters reach the given values, and return them as ``counts`` does.

        Args:
            timeout: Seconds to wait.
            references: As for ``counts``.
            **counts: A minimum for each counter, or ``{"exactly": n}``. Zero is always exact.
                ``frames`` and ``ended`` take a dict of such values by kind.

        Raises:
            LoopbackError: The timeout passed.
        """
        only = {} if references is None else {"references": list(references)}
        return self.control("wait", timeout_ms=math.ceil(timeout * 1000), **only, **counts)

    def _request(
        self, method: str, action: str, body: bytes | memoryview | None = None
    ) -> dict[str, Any]:
        try:
            with closing(HTTPConnection(self._control.netloc, timeout=_CONTROL_TIMEOUT_S)) as http:
                http.request(method, f"{self._control.path.rstrip('/')}/{action}", body)
                response = http.getresponse()
                data = response.read()
        except OSError as error:
            raise LoopbackError(
                f"the control endpoint does not answer {action}: {error}"
            ) from error
        reply: dict[str, Any] = json.loads(data) if data else {}
        if response.status >= 400:
            raise LoopbackError(
                f"the node refused {action.partition('?')[0]}: {reply.get('error', reply)}",
                response.status,
                reply.get("unsupported"),
            )
        return reply


def _first_line(process: subprocess.Popen[bytes], timeout: float) -> bytes:
    """Return the node's startup line, or nothing if it exits or exceeds ``timeout`` seconds."""
    assert process.stdout is not None
    timer = threading.Timer(timeout, process.kill)
    timer.start()
    try:
        return process.stdout.readline()
    finally:
        timer.cancel()
        timer.join()


def _stop(process: subprocess.Popen[bytes], owner: int) -> None:
    """Terminate the node, unless this process is a forked child of its owner."""
    if os.getpid() != owner:
        return
    process.terminate()
    try:
        process.communicate(timeout=5)
    except subprocess.TimeoutExpired:
        process.kill()
        process.communicate()
