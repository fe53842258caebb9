"""Starting a loopback node, and driving it through its control endpoint."""

from __future__ import annotations

import http.client
import json
import math
import os
import subprocess
import tempfile
import threading
import urllib.parse
import weakref
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from nervix_ffi._platform import NODE_FILE, OWN_PROCESS_GROUP
from nervix_ffi._statements import is_script, read_script, split
from nervix_ffi.batch import BatchData, batch_of
from nervix_ffi.schema import batch_schema
from nervix_ffi.session import Session, connect

#: The variable that names another node binary.
VARIABLE = "NERVIX_LOOPBACK"

#: Seconds: longer than the node itself waits for anything.
_CONTROL_TIMEOUT = 660.0

_PACKAGED = Path(__file__).resolve().parent.parent / NODE_FILE


class LoopbackError(Exception):
    """The node did not start, or it refused a request. ``status`` is the HTTP status of a refusal."""

    def __init__(self, message: str, status: int | None = None) -> None:
        super().__init__(message)
        self.status = status


def binary() -> Path:
    """The node's program. Raises LoopbackError when there is none."""
    named = os.environ.get(VARIABLE)
    path = Path(named) if named else _PACKAGED
    if not path.is_file():
        where = (
            f"named by {VARIABLE}"
            if named
            else f"part of this package; {VARIABLE} can name another"
        )
        raise LoopbackError(
            f"there is no loopback node at {path} ({where}); install the package to build it"
        )
    return path


class LoopbackNode:
    """A Nervix for tests, in a process of its own. It keeps everything in memory and listens on 127.0.0.1 alone.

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
    ...     answer = node.publish("sales", [{"item": "lamp", "cents": 4200}])
    ...     subscription.next(timeout=10).rows()
    [{'item': 'lamp', 'cents': 4200}]

    ``load`` is a file of statements, or their text. With ``password``, sessions need it, together with ``user``. ``tls_cert`` and
    ``tls_key`` are PEM files, for sessions over TLS: connect with the ``ca_file`` of that certificate. ``nodes=3`` makes a cluster of
    three. ``form="nxsm"`` serves the protocol as older servers speak it, and ``form=["nxsm", "nxel", "nxel"]`` has one form for each
    node. ``options`` are further arguments of the program.

    The node ends with the ``with`` block, with ``stop()``, or with this process. Raises LoopbackError when it does not start within
    ``timeout`` seconds.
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
        form: str | Sequence[str] | None = None,
        options: Sequence[str] = (),
        timeout: float = 10.0,
    ) -> None:
        #: What a session with this node needs, so that ``connect`` works without arguments.
        self._credentials: dict[str, Any] = (
            {"username": user, "password": password} if password is not None else {}
        )
        if tls_cert is not None:
            self._credentials["ca_file"] = tls_cert
        command = [
            str(binary()),
            "--listen",
            "127.0.0.1:0",
            "--nodes",
            str(nodes),
            "--exit-with-parent",
        ]
        if password is not None:
            command += ["--user", user, "--password", password]
        for option, file in (("--tls-cert", tls_cert), ("--tls-key", tls_key)):
            if file is not None:
                command += [option, os.fspath(file)]
        form = form or os.environ.get("NERVIX_LOOPBACK_FORM")
        if form is not None:
            command += ["--form", form if isinstance(form, str) else ",".join(form)]
        with (
            tempfile.TemporaryFile() as errors,
            tempfile.NamedTemporaryFile(suffix=".plexus") as text,
        ):
            if isinstance(load, str) and is_script(load):
                text.write(load.encode("utf-8"))
                text.flush()
                command += ["--load", text.name]
            elif load is not None:
                command += ["--load", os.fspath(load)]
            # In a session of its own, the node does not get the Ctrl-C that a terminal sends to this program.
            process = subprocess.Popen(
                [*command, *options],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                **OWN_PROCESS_GROUP,
            )
            self._finish = weakref.finalize(self, _stop, process, os.getpid())
            line = _first_line(process, timeout)
            if not line:
                self.stop()
                errors.seek(0)
                said = (
                    errors.read()
                    .decode("utf-8", "replace")
                    .strip()
                    .replace(f"{text.name}:", "load:")
                )
                raise LoopbackError(
                    f"the loopback node did not start: {said or f'it said nothing within {timeout} seconds'}"
                )
        started = json.loads(line)
        self._process = process
        #: The session URI of each node by its name.
        self.nodes: dict[str, str] = {node["name"]: node["uri"] for node in started["nodes"]}
        self._leader = started["leader"]
        self._control = urllib.parse.urlsplit(started["control"])
        self._loaded = "" if load is None else read_script(load)

    def __enter__(self) -> LoopbackNode:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def __repr__(self) -> str:
        return f"<LoopbackNode {self.uri}>"

    @property
    def pid(self) -> int:
        """The node's process."""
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
        """The session URI of the node that led when it started."""
        return self.nodes.get(self._leader, self.uri)

    @property
    def followers(self) -> list[str]:
        """The session URIs of the other nodes."""
        return [uri for uri in self.uris if uri != self.leader]

    def stop(self) -> None:
        """Ends the node. Doing it again does nothing."""
        self._finish()

    @property
    def domain(self) -> str | None:
        """The domain that ``load`` used last, or the only one of the node."""
        used = [statement.selects for statement in split(self._loaded) if statement.selects]
        domains = used[-1:] or self._request("GET", "health")["domains"]
        return str(domains[0]) if len(domains) == 1 else None

    def connect(self, **options: Any) -> Session:
        """Opens a session with the node, in its ``domain``. ``options`` are those of ``nervix_ffi.connect``."""
        return connect(self.uri, **{"domain": self.domain, **self._credentials, **options})

    def publish(
        self, relay: str, data: BatchData, *, domain: str | None = None, cast: bool = False
    ) -> dict[str, Any]:
        """Puts rows into a relay, past its ingestors.

        ``data`` and ``cast`` are as in ``Producer.submit``, and so are the errors for rows that do not fit. The domain is that
        of ``connect`` by default.
        """
        domain = self.domain if domain is None else domain
        if domain is None:
            raise LoopbackError(
                "the node has no domain, or several, and its script selects none: pass domain="
            )
        action = "publish?" + urllib.parse.urlencode({"domain": domain, "relay": relay})
        schema = batch_schema(self._request("GET", action)["fields"])
        return self._request(
            "POST", action, batch_of(schema, data, cast).ipc, "application/vnd.apache.arrow.stream"
        )

    def control(self, action: str, /, **body: object) -> dict[str, Any]:
        """Asks the control endpoint for ``action`` with a JSON body and returns its answer. Raises LoopbackError when it refuses."""
        return self._request("POST", action, json.dumps(body).encode("utf-8"))

    def counts(self, *, references: Iterable[str] | None = None) -> dict[str, Any]:
        """What the node counted: frames and requests by kind, connections, how sessions ended.

        With ``references``, it counts these commands and the open sessions alone, so that the answer of an old node stays short.
        """
        return (
            self._request("GET", "counts")
            if references is None
            else self.control("counts", references=list(references))
        )

    def transactions(self) -> list[dict[str, Any]]:
        """The node's transactions: identity, domain, owner, state, counts of operations, the session that holds it, its statements."""
        found: list[dict[str, Any]] = self._request("GET", "transactions")["transactions"]
        return found

    def batches(self) -> list[dict[str, Any]]:
        """The different batches that the node received, oldest first, each with the outcomes that the node sent."""
        found: list[dict[str, Any]] = self._request("GET", "batches")["batches"]
        return found

    def journal(self, since: int = 0) -> dict[str, Any]:
        """What passed in the node, in order: ``entries`` from number ``since`` on, and the number of the ``next`` one."""
        return self._request("GET", f"journal?since={since}")

    def wait(
        self, *, timeout: float = 10.0, references: Iterable[str] | None = None, **counts: object
    ) -> dict[str, Any]:
        """Waits inside the node until each count named is reached, and returns the counts as ``counts(references=references)``.

        A count is a number to reach (0 is exactly none) or ``{"exactly": number}``; for ``frames`` and ``ended``, a dict of such by
        kind. Raises LoopbackError after ``timeout`` seconds.
        """
        only = {} if references is None else {"references": list(references)}
        return self.control("wait", timeout_ms=math.ceil(timeout * 1000), **only, **counts)

    def _request(
        self,
        method: str,
        action: str,
        body: bytes | memoryview | None = None,
        content: str = "application/json",
    ) -> dict[str, Any]:
        host = self._control.hostname or "127.0.0.1"
        connection = http.client.HTTPConnection(host, self._control.port, timeout=_CONTROL_TIMEOUT)
        try:
            connection.request(
                method,
                f"{self._control.path.rstrip('/')}/{action}",
                body,
                {"Content-Type": content},
            )
            response = connection.getresponse()
            data, status = response.read(), response.status
        except OSError as failure:
            raise LoopbackError(
                f"the control endpoint does not answer {action}: {failure}"
            ) from failure
        finally:
            connection.close()
        answer: dict[str, Any] = json.loads(data) if data else {}
        if status >= 400:
            raise LoopbackError(
                f"the node refused {action.partition('?')[0]}: {answer.get('error', answer)}",
                status,
            )
        return answer


def _first_line(process: subprocess.Popen[bytes], timeout: float) -> bytes:
    """The line that the node prints when it serves. Empty when the node ended, which it does after ``timeout`` seconds."""
    assert process.stdout is not None
    timer = threading.Timer(timeout, process.kill)
    timer.start()
    try:
        return process.stdout.readline()
    finally:
        timer.cancel()
        timer.join()


def _stop(process: subprocess.Popen[bytes], owner: int) -> None:
    """Ends the node's process, unless this one is a child that inherited the object."""
    if os.getpid() != owner:
        return
    process.terminate()
    try:
        process.communicate(timeout=5)
    except subprocess.TimeoutExpired:
        process.kill()
        process.communicate()
