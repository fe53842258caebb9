# Made by `python tools/codegen/make_sync.py` from aio/_session.py. Do not edit.
"""Sessions, and ``connect``, which opens one."""

from __future__ import annotations

import json
import math
import os
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from decimal import Decimal
from functools import partial
from typing import TYPE_CHECKING, Any

from nervix_ffi._data.arrow import import_pyarrow
from nervix_ffi._data.schema import SchemaLike
from nervix_ffi._native import marshal
from nervix_ffi._native.atomic import take_all, take_first
from nervix_ffi._native.deadline import CancelToken, Deadline
from nervix_ffi._native.handle import TOKEN, Handle
from nervix_ffi._native.lexer import fold_name, identifier
from nervix_ffi._native.library import CData, ffi, has_extension, lib, library
from nervix_ffi._native.log import Log, Notice, logger
from nervix_ffi._native.marshal import NULL, call_for_text, encode, optional, read_text, require
from nervix_ffi._native.owner import Owner
from nervix_ffi._native.settings import Settings, bind_connect, prepare_options, read_settings
from nervix_ffi._native.uncertainty import without_effect
from nervix_ffi._native.wait import follow_log, pause, wait
from nervix_ffi._plan.sync import Plan, run_statements
from nervix_ffi._plexus.statements import (
    Statement,
    bind_params,
    find_client_schema,
    find_fields,
    find_unfinished_begin,
    is_subscribe_statement,
    naming_file,
    read_script,
    split_script,
    state_statement,
    subscribe_statement,
)
from nervix_ffi._results.clock_events import ClockEvent, read_clock_event
from nervix_ffi._results.completion import Suggestions, read_suggestions
from nervix_ffi._results.events import Event, SchemaCache, read_event
from nervix_ffi._results.graph import Domain, Graph, parse_kind, read_graph, suggest_names
from nervix_ffi._results.outcome import Outcome, PreviewId, Progress, quote_filter
from nervix_ffi._sync.clock import Clock, ClockReading
from nervix_ffi._sync.consumer import Consumer
from nervix_ffi._sync.endpoint import OpenRequest
from nervix_ffi._sync.execution import Execution
from nervix_ffi._sync.producer import Producer
from nervix_ffi._sync.stream import receive
from nervix_ffi._sync.subscription import Subscription
from nervix_ffi._sync.transaction import Transaction
from nervix_ffi._util.pickling import Uncopyable
from nervix_ffi._util.text import printable_name
from nervix_ffi.enums import ConnectionState, OpenRefusal
from nervix_ffi.errors import (
    CancelledError,
    ClosedError,
    CommandFailed,
    ConnectError,
    DeadlineError,
    Error,
    InvalidArgumentError,
    RejectedError,
    UncertainError,
)

if TYPE_CHECKING:
    import pyarrow


if not library().bundled and not TYPE_CHECKING:
    from nervix_ffi._adapter.connect import bind_connect

#: How often a paged read starts over because its source changed.
MAX_RESTARTS = 10

#: The default credit of a producer or consumer: batches in flight, and their bytes of Arrow IPC.
PRODUCER_BATCHES = 16
PRODUCER_BYTES = 4 * 1024 * 1024
#: The byte credits that a consumer tries in turn. It must hold the emitter's largest batch, and a
#: server's refusal does not name that size.
CONSUMER_BYTES = (8 * 1024 * 1024, 16 * 1024 * 1024, 32 * 1024 * 1024)
#: How long a failed call may take to find out which names would have worked.
HINT_TIMEOUT_S = 2.0
DEFAULT_RETRY_TIMEOUT_S = 120.0

#: The kind of model that each kind of endpoint is opened on.
_MODELS = {"producer": "ingestor", "consumer": "emitter"}

_REFUSALS_OF_EXISTING_ENDPOINTS = (
    OpenRefusal.SCHEMA_MISMATCH,
    OpenRefusal.INVALID_LIMITS,
    OpenRefusal.ENDPOINT_UNAVAILABLE,
)


def connect(
    server: str | Iterable[str] | None = None,
    *,
    username: str | None = None,
    password: str | None = None,
    domain: str | None = None,
    ca_file: str | os.PathLike[str] | None = None,
    request_timeout: float | None = None,
    retry_timeout: float | None = None,
    archive_timeout: float | None = None,
    keepalive_interval: float | None = None,
    keepalive_timeout: float | None = None,
    timeout: float | None = None,
    cancel: CancelToken | None = None,
) -> Session:
    """Open a session with a Nervix cluster (guide: "Connections and TLS").

    >>> session = nervix_ffi.connect("nervixs://ada:secret@node-1/shop")

    Arguments override the URL, which overrides ``NERVIX_SERVER``, ``NERVIX_USERNAME``,
    ``NERVIX_PASSWORD``, ``NERVIX_DOMAIN`` and ``NERVIX_CA_FILE``. An empty ``domain``, ``ca_file``
    or pair of credentials means none, whatever the variable says.

    Args:
        server: An address, several addresses to try, or a ``nervix://`` URL. ``https://`` and
            ``nervixs://`` use TLS. Defaults to this machine and port 47391.
        username: The user. Defaults to ``default`` if there is a password.
        password: The user's password.
        domain: The domain for later calls. It is not checked until the first of them.
        ca_file: A PEM file of CA certificates to trust instead of the system's.
        request_timeout: Seconds to wait for each reply. Defaults to 120.
        retry_timeout: Seconds for each later call, including its retries. Defaults to 120.
        archive_timeout: Seconds for a backup, upload or restore. Defaults to 600.
        keepalive_interval: Seconds between HTTP/2 pings. Defaults to 30.
        keepalive_timeout: Seconds of silence after a ping before reconnecting. Defaults to 20.
        timeout: Seconds to wait for this call.
        cancel: A token that ends this call.

    Returns:
        The session. Close it, or use it as a context manager.

    Raises:
        ConnectError: No server is reachable or trusted, or the credentials were refused.
        InvalidArgumentError: An address or option is malformed.
    """
    timeouts = {
        "request_timeout": request_timeout,
        "retry_timeout": retry_timeout,
        "archive_timeout": archive_timeout,
        "keepalive_interval": keepalive_interval,
        "keepalive_timeout": keepalive_timeout,
    }
    settings = read_settings(
        server, domain=domain, username=username, password=password, ca_file=ca_file, **timeouts
    )
    del password  # Error reporters print variables, and it may have come from connect_options().
    settings.warn_about_cleartext()
    try:
        return _connect(settings, Deadline(timeout, cancel))
    except (InvalidArgumentError, ConnectError) as error:
        if isinstance(error, ConnectError) and not error.unauthenticated and settings.is_default():
            error.hint = "to start a test server on this machine, run `nervix node`"
        if source := ", ".join(settings.variables):
            error.args = (f"{error.args[0]} (from the environment: {source})",)
        raise


def _connect(settings: Settings, deadline: Deadline) -> Session:
    out = Owner("nx_session", lib.nx_session_free)
    try:
        wait(None, bind_connect(settings), deadline, TOKEN, out.address)
        return Session(out.pointer, settings)
    finally:
        del out  # Frees a session that opened just as the call was interrupted.


class Session(Uncopyable):
    """A connection to a Nervix cluster, from ``connect`` (guide: "Connections and TLS").

    >>> with nervix_ffi.connect(node.uri, domain="shop") as session:
    ...     print(session.execute("SHOW CREATE RELAY sales;"))
    CREATE RELAY sales SCHEMA sale UNBRANCHED CAPACITY 1;

    Threads can share a session. They share its selected domain, and commands run one at a time.

    After a lost connection the session reconnects, recovers the outcome of the command in flight,
    and reopens its subscriptions, which report a gap. Reconnects and server notices are logged to
    the ``nervix_ffi`` logger.
    """

    def __init__(self, pointer: CData, settings: Settings) -> None:
        log = Log(pointer) if has_extension("nxx_session_records") else None
        self._handle = Handle("session", pointer, log)
        follow_log(self._handle)
        self._settings = settings
        self._notices = log.notices if log else deque[Notice]()
        self._last_status: dict[str, Any] = {"counts": {}}

    def __enter__(self) -> Session:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        if self.closed:
            return f"<Session {self._settings.servers[0]} closed>"
        if not has_extension("nxx_session_status"):
            return f"<Session {self._settings.servers[0]}>"
        state = self.connection_state
        connection = "" if state == ConnectionState.ONLINE else f" {state}"
        username = self._settings.username
        user = "" if username is None else f" user={printable_name(username)}"
        return f"<Session {self.server}{connection}{user} domain={self.domain}>"

    def connect_options(self) -> dict[str, Any]:
        """Return keyword arguments with which ``connect`` opens a session like this one.

        They include the password, and what came from a URL or the environment, so they also work in
        another process. ``server`` is a list of addresses, and ``domain`` is the initial one.
        Absent settings are empty strings, which hide that process's variables.
        """
        settings = self._settings
        return {
            "server": list(settings.servers),
            "domain": settings.domain or "",
            "username": settings.username or "",
            "password": settings.password or "",
            "ca_file": settings.ca_file or "",
            **settings.timeouts,
        }

    @property
    def closed(self) -> bool:
        """Whether ``close`` was called."""
        return self._handle.closed

    def close(self) -> None:
        """Close the session. Waiting calls raise ClosedError; commands are not undone.

        Its producers and consumers keep working, and hold the connection until they are closed.
        """
        with closing(self._handle), suppress(Error):  # Fails after a fork and on other libraries.
            self._status()  # Drains the log and keeps the final counters.

    @property
    def domain(self) -> str | None:
        """The domain of the open transaction, or else the selected domain."""
        name = ffi.new("uint8_t[]", 1024)
        length = lib.nxx_session_domain(self._handle.pointer, name, len(name))
        return ffi.buffer(name)[:length].decode("utf-8") or None

    @property
    def server(self) -> str:
        """The address of the current or most recent server."""
        return str(self._status().get("server") or self._settings.servers[0])

    @property
    def connection_state(self) -> ConnectionState:
        """The state of the connection (guide: "Connections and TLS")."""
        return ConnectionState(self._status().get("connection", "online"))

    def stats(self) -> dict[str, int]:
        """Return the session's counters, or their final values after ``close``.

        Returns:
            Monotonic counters, which the guide "Logging and metrics" explains: ``connections``,
            ``connections_lost``, ``commands``, ``events``, ``rows``, ``rows_dropped``,
            ``batches_sent``, ``batches_completed``, ``batches_failed``, ``batches_unknown``,
            ``deliveries``, ``settlements``, ``settlements_stale``, ``records_dropped`` and
            ``notices_dropped``.
        """
        require("nxx_session_status", "stats()")
        return dict(self._status()["counts"])

    def notices(self) -> list[Notice]:
        """Take the unread server notices without waiting. The latest 1,000 are kept."""
        return take_all(self._pop_notice, self._notices)

    def next_notice(
        self, *, timeout: float | None = None, cancel: CancelToken | None = None
    ) -> Notice:
        """Wait for a server notice (guide: "Logging and metrics").

        Args:
            timeout: Seconds to wait, or None for no limit.
            cancel: A token that ends the wait.

        Returns:
            The oldest unread notice.

        Raises:
            DeadlineError: None arrived in time.
            ClosedError: The session is closed, and all its notices have been read.
        """
        deadline = Deadline(timeout, cancel)
        while (notice := self._pop_notice()) is None:
            self._require_alive()
            deadline.check("no notice arrived")
            pause(self._handle, deadline, until=lambda: self._notices or self._is_refused())
        return notice

    def _pop_notice(self) -> Notice | None:
        require("nxx_session_records", "reading notices")
        if not self._notices:
            self._handle.read_log()
        return take_first(self._notices)

    def _status(self) -> dict[str, Any]:
        require("nxx_session_status", "the connection status")
        self._handle.read_log()
        if self.closed:
            return self._last_status | {"connection": "closed"}
        text = call_for_text(lib.nxx_session_status, self._handle.pointer)
        status: dict[str, Any] = json.loads(text)
        status["counts"]["notices_dropped"] = getattr(self._handle.log, "notices_dropped", 0)
        self._last_status = status
        return status

    def _is_refused(self) -> bool:
        return self.connection_state == ConnectionState.REFUSED

    def _require_alive(self) -> None:
        """Raise if the session has ended, for a call that does not ask the library."""
        self._handle.require_open()
        if self._is_refused():
            error = ClosedError(
                "the session is closed: the credentials were refused; "
                "open a new session with a valid user name and password"
            )
            error.unauthenticated = True
            raise error

    def _open_sibling(self, deadline: Deadline) -> Session:
        self._require_alive()
        return _connect(self._settings, deadline)

    # Commands

    def execute(
        self,
        query: str,
        params: Sequence[object] | None = None,
        *,
        domain: str | None = None,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
        check: bool = True,
        progress: Progress | None = None,
    ) -> Outcome:
        """Prepare and run a command (guide: "Errors and recovery").

        Args:
            query: The statement.
            params: The parameters ``$1``, ``$2`` and so on. They are safe from injection.
            domain: The domain for this command. Defaults to the session's.
            timeout: Seconds to wait. None waits up to ``retry_timeout``.
            cancel: A token that ends the wait.
            check: If false, return a refusal instead of raising CommandFailed.
            progress: A plain function that UPLOAD, BACKUP and RESTORE call with the bytes
                transferred and their total.

        Returns:
            The outcome.

        Raises:
            CommandFailed: The server did not complete the command.
            UncertainError: The command may have run, as after any timeout or token. Recover its
                outcome with ``error.execution.run()``, which also works after Ctrl-C.
        """
        return self._prepare(bind_params(query, params), domain).run(
            timeout=timeout, cancel=cancel, check=check, progress=progress
        )

    def prepare(
        self,
        query: str,
        params: Sequence[object] | None = None,
        *,
        domain: str | None = None,
        reference: str | None = None,
        position: int | None = None,
        preview: PreviewId | None = None,
    ) -> Execution:
        """Create a command without sending it (Client manual, B-1).

        To recover a command of an earlier session, pass its ``domain``, and the ``query``,
        ``reference``, ``position`` and ``preview`` of its execution.

        Args:
            query: The statement.
            params: The parameters ``$1``, ``$2`` and so on. They are safe from injection.
            domain: The domain for this command. Defaults to the session's.
            reference: The earlier command's reference.
            position: Its position in a transaction, if it had one.
            preview: The preview that it expected, if it was a COMMIT.

        Returns:
            An execution, which is safe to run repeatedly.

        Raises:
            InvalidArgumentError: The values do not match the parameters, or an argument for
                recovery is malformed.
        """
        query = bind_params(query, params)
        if reference is not None or position is not None or preview is not None:
            require("nxx_prepare_options_", "a command with a reference, a position or a preview")
        return self._prepare(query, domain, reference=reference, position=position, preview=preview)

    def _prepare(
        self,
        query: str,
        domain: str | None = None,
        transaction: str | None = None,
        line: int = 1,
        *,
        reference: str | None = None,
        position: int | None = None,
        preview: PreviewId | None = None,
    ) -> Execution:
        """Prepare a command. If ``transaction`` is given, it can only run inside that one."""
        data = encode(query, "the command")
        options = prepare_options(domain, transaction, reference, position, preview)
        out = Owner("nx_execution", lib.nx_execution_free)
        arguments = data, len(data), options, NULL, out.address
        marshal.check(lib.nxx_session_prepare(self._handle.pointer, *arguments))
        return Execution(self._handle, query, out.pointer, line, recovered=reference is not None)

    def use(
        self, domain: str, *, timeout: float | None = None, cancel: CancelToken | None = None
    ) -> Outcome:
        """Select the domain of later commands, for all threads.

        Args:
            domain: Its name. The next command fails if it does not exist.
            timeout: Seconds to wait. None waits up to ``retry_timeout``.
            cancel: A token that ends the wait.

        Returns:
            The outcome of USE.
        """
        return self.execute(f"USE {identifier(domain, 'domain')};", timeout=timeout, cancel=cancel)

    def transaction(
        self,
        domain: str | None = None,
        *,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> Transaction:
        """Create a transaction, which begins when its block is entered (Client manual, X-1).

        Args:
            domain: The domain to change. Defaults to the session's.
            timeout: Seconds to wait for BEGIN, and again for COMMIT.
            cancel: A token that ends either wait.

        Returns:
            A context manager that commits on success and reverts after an exception.
        """
        return Transaction(self, self._resolve_domain(domain), timeout, cancel)

    def run_script(
        self,
        script: str | os.PathLike[str],
        *,
        domain: str | None = None,
        on_outcome: Callable[[Outcome], object] | None = None,
        cancel: CancelToken | None = None,
    ) -> list[Outcome]:
        """Run statements one by one, exactly as written. See the guide "Deploy a graph".

        A BEGIN without a COMMIT or REVERT leaves its transaction open, and logs a warning.

        Args:
            script: A file of statements, or their text.
            domain: The domain until the first USE. Defaults to the selected one.
            on_outcome: Called with each outcome as soon as it is known.
            cancel: Interrupts the call.

        Returns:
            The outcome of each statement.

        Raises:
            CommandFailed: A statement was refused. A transaction that the script began is
                reverted, and ``error.preceding`` lists the statements that stay in effect.
            InvalidArgumentError: One of several statements has an unclosed string. Nothing was run.
        """
        statements = split_script(read_script(script))
        with naming_file(script):
            outcomes = run_statements(self, statements, domain, cancel, on_outcome)
        if begin := find_unfinished_begin(statements):
            logger.warning("%s: the transaction is still open; run COMMIT to apply it", begin)
        return outcomes

    def plan(
        self,
        script: str | os.PathLike[str],
        *,
        domain: str | None = None,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> Plan:
        """Check a script on the server without changing anything. See the guide "Deploy a graph".

        Args:
            script: A file of statements, or their text.
            domain: The domain until the first USE. Defaults to the selected one.
            timeout: Seconds to wait, or None for no limit.
            cancel: Interrupts the call.

        Returns:
            The plan. Close it, or use it as a context manager.

        Raises:
            CommandFailed: The server refused a statement.
            IncompletePlanError: The resulting graph would not build.
            InvalidArgumentError: The script misuses BEGIN or COMMIT, selects no domain, creates
                a domain that exists, uploads a missing directory, or has an invalid START or STOP.
        """
        with naming_file(script):
            statements = split_script(read_script(script))
            return self._plan(statements, domain, Deadline(timeout, cancel))

    def _plan(self, statements: list[Statement], domain: str | None, limit: Deadline) -> Plan:
        require("nxx_execution_", "plan()")
        plan = Plan(self, statements, domain)
        try:
            plan._check(limit)
        except BaseException as error:
            plan.close()
            if isinstance(error, UncertainError):
                raise without_effect(error, "nothing was planned") from None
            raise
        return plan

    def domains(
        self, *, timeout: float | None = None, cancel: CancelToken | None = None
    ) -> list[Domain]:
        """List the domains of the cluster.

        Args:
            timeout: Seconds to wait. None waits up to ``retry_timeout``.
            cancel: A token that ends the wait.

        Returns:
            Each domain with its status and pace.

        Raises:
            UnsupportedError: The official library is loaded, which reports only text.
        """
        require("nxx_outcome_details", "domains()")
        return list(self.execute("LIST DOMAINS;", timeout=timeout, cancel=cancel).domains)

    def list_names(
        self,
        kind: str = "relay",
        *,
        domain: str | None = None,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> list[str]:
        """List a domain's committed models of one kind, using a short-lived second connection.

        >>> session.list_names("ingestor")
        ['till']

        Args:
            kind: "relay", "schema", "window processor", "resource" or any other kind.
            domain: Defaults to the session's.
            timeout: Seconds to wait. None waits up to ``retry_timeout``.
            cancel: A token that ends the wait.

        Returns:
            The sorted names.

        Raises:
            InvalidArgumentError: The kind is unknown, or no domain is selected.
            RejectedError: The domain does not exist.
        """
        kind = parse_kind(kind)
        graph = self.graph(domain, timeout=timeout, cancel=cancel)
        return [name for name, entity_kind in graph.entities if entity_kind == kind]

    def graph(
        self,
        domain: str | None = None,
        *,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> Graph:
        """Fetch a domain's committed graph, using a short-lived second connection.

        Args:
            domain: Defaults to the session's.
            timeout: Seconds to wait. None waits up to ``retry_timeout``.
            cancel: A token that ends the wait.

        Returns:
            The graph, which draws itself in a notebook and exports to Mermaid and Graphviz.

        Raises:
            InvalidArgumentError: No domain is selected.
            RejectedError: The domain does not exist.
        """
        # A server keeps sending snapshots to a session that has asked for one.
        deadline = Deadline(timeout, cancel)
        require("nxx_session_snapshot", "listing a domain's contents")
        name = encode(self._resolve_domain(domain), "the domain")
        out = Owner("nxx_text", lib.nxx_text_free)
        # The configured servers may be down while this session has moved to another node.
        servers = tuple(dict.fromkeys((self.server, *self._settings.servers)))
        self._require_alive()
        with _connect(replace(self._settings, servers=servers), deadline) as other:
            arguments = name, len(name), TOKEN, out.address
            wait(other._handle, lib.nxx_session_snapshot, deadline, *arguments)
        return read_graph(read_text(out))

    def _suggest_names(
        self, name: str, kind: str, domain: str | None, deadline: Deadline
    ) -> str | None:
        """Explain a name that is not of the wanted kind, if the graph can be read at once."""
        with suppress(Error):
            timeout = min(HINT_TIMEOUT_S, deadline.remaining())
            graph = self.graph(domain, timeout=timeout, cancel=deadline.cancel)
            return suggest_names(graph, fold_name(name, kind), kind)
        return None

    def _resolve_domain(self, domain: str | None) -> str:
        domain = self.domain if domain is None else domain
        if domain is None:
            raise InvalidArgumentError("no domain is selected: pass domain=, or call use() first")
        return fold_name(domain, "domain")

    # Subscriptions

    def subscribe(
        self,
        source: str,
        *,
        where: str | None = None,
        params: Sequence[object] | None = None,
        name: str | None = None,
        dropping: bool = False,
        sample_rate: float | Decimal | None = None,
        domain: str | None = None,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> Subscription:
        """Subscribe to the rows that pass through a relay from now on (guide: "Subscriptions").

        If the call fails or is interrupted, no subscription is left open. The session buffers
        32 MiB of unread rows, and reports an overflow as a Gap. On another library, an overflow
        ends the subscription.

        Args:
            source: The relay's name, or a whole CREATE SUBSCRIPTION statement.
            where: A Plexus condition, such as ``"item = $1 AND cents > $2"``.
            params: The parameters of ``where``. They are safe from injection.
            name: The subscription's name on the server. Defaults to a unique one.
            dropping: Let the server drop rows and report a gap if this connection is slow. By
                default it applies backpressure to the relay.
            sample_rate: The probability, up to 1, of receiving each row that passes ``where``.
            domain: The relay's domain. Defaults to the session's.
            timeout: Seconds to wait. None waits up to ``retry_timeout``.
            cancel: A token that ends the wait.

        Returns:
            The subscription. Close it, or use it as a context manager.

        Raises:
            CommandFailed: The relay does not exist, the condition is invalid, or the name is taken.
        """
        statement = subscribe_statement(
            source,
            where=where,
            params=params,
            name=name,
            dropping=dropping,
            sample_rate=sample_rate,
        )
        execution = self._prepare(statement, self._resolve_domain(domain))
        deadline = Deadline(timeout, cancel)
        try:
            return self.subscription(execution.run(timeout=timeout, cancel=cancel))
        except CommandFailed as error:
            if not is_subscribe_statement(source):
                error.outcome = quote_filter(error.outcome)
                error.hint = self._suggest_names(source, "relay", domain, deadline)
            raise
        except BaseException as error:
            lib.nxx_execution_close_source(execution._pointer)
            if isinstance(error, UncertainError):
                restated = without_effect(error, "no subscription was opened")
                if isinstance(error, (DeadlineError, CancelledError)):  # A rerun opens it.
                    restated.execution = execution
                    restated.reference = execution.reference
                raise restated from None
            raise

    def subscription(self, outcome: Outcome) -> Subscription:
        """Take ownership of a subscription that ``execute`` opened.

        Args:
            outcome: The outcome of CREATE SUBSCRIPTION.

        Returns:
            The subscription. Its events no longer go to ``next_event``.

        Raises:
            InvalidArgumentError: The command opened no subscription, or it already has an owner.
        """
        opened = outcome.subscription
        if opened is None:
            raise InvalidArgumentError("the command opened no subscription")
        return Subscription(self._handle, opened.name, opened.generation, opened.schema)

    def next_event(
        self, *, timeout: float | None = None, cancel: CancelToken | None = None
    ) -> Event:
        """Wait for an event of any subscription that has no Subscription object.

        This can take the first events of a subscription that another thread is still opening.

        With the official library, an overflow ends a subscription's delivery. If the connection is
        lost before you have read that overflow, nothing reports it. Prefer ``subscribe`` there.

        Args:
            timeout: Seconds to wait. None waits forever.
            cancel: A token that ends the wait.

        Returns:
            The oldest unread event.

        Raises:
            DeadlineError: No event arrived in time.
        """
        deadline = Deadline(timeout, cancel, deferred=True)
        # The next event may be of another subscription, so no schema is cached.
        wrap = partial(read_event, schemas=SchemaCache())
        event = receive(self._handle, lib.nx_session_next_event, "nx_event", deadline, wrap)
        assert event is not None  # A session's events have no end.
        return event

    # Clocks

    def attach_clock(
        self,
        domain: str | None = None,
        *,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> Clock:
        """Attach a domain's clock (Client manual, K-1).

        Args:
            domain: Its domain. Defaults to the session's.
            timeout: Seconds to wait. None waits up to ``retry_timeout``.
            cancel: A token that ends the wait.

        Returns:
            The clock. Close it, or use it as a context manager.

        Raises:
            RejectedError: The domain does not exist, or a transaction is open.
        """
        name = self._resolve_domain(domain)
        deadline = Deadline(timeout, cancel)
        data = encode(name, "the domain")
        # Prepared now, because use() may select another domain before the clock is closed.
        detach = self._prepare("DETACH DOMAIN CLOCK;", name)
        out = Owner("nxx_clock", lib.nxx_clock_free)
        try:
            wait(self._handle, lib.nxx_session_clock, deadline, data, len(data), TOKEN, out.address)
        except BaseException as error:
            if out:  # It succeeded as it was interrupted.
                del out
                lib.nxx_execution_close_source(self._prepare("ATTACH DOMAIN CLOCK;", name)._pointer)
            if isinstance(error, UncertainError):
                raise without_effect(error, "no clock was attached") from None
            raise
        return Clock(self._handle, name, out.pointer, detach)

    def domain_clock(self, domain: str | None = None) -> ClockReading | None:
        """Read a domain's clock without waiting (Client manual, B-11).

        Args:
            domain: Its domain. Defaults to the session's.

        Returns:
            The latest reading, or None if the clock is not attached.
        """
        name = encode(self._resolve_domain(domain), "the domain")
        out = Owner("nx_domain_clock", lib.nx_domain_clock_release)
        arguments = name, len(name), out.address
        marshal.check(lib.nx_session_domain_clock(self._handle.pointer, *arguments))
        return ClockReading(self._handle, out.pointer) if out else None

    def next_clock_event(
        self, *, timeout: float | None = None, cancel: CancelToken | None = None
    ) -> ClockEvent:
        """Wait for an event of any attached clock that has no Clock object (Client manual, B-9).

        Args:
            timeout: Seconds to wait. None waits forever.
            cancel: A token that ends the wait.

        Returns:
            The oldest unread event.

        Raises:
            DeadlineError: No event arrived in time.
        """
        read = lib.nx_session_next_clock_event
        deadline = Deadline(timeout, cancel, deferred=True)
        event = receive(self._handle, read, "nx_clock_event", deadline, read_clock_event)
        assert event is not None  # A session's events have no end.
        return event

    # Producers and consumers

    def open_producer(
        self,
        ingestor: str,
        fields: SchemaLike | None = None,
        *,
        domain: str | None = None,
        credit_batches: int = PRODUCER_BATCHES,
        credit_bytes: int = PRODUCER_BYTES,
        reopen: bool = False,
        retry: bool = True,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> Producer:
        """Open a producer, which sends batches to an ingestor (guide: "Sending rows").

        Args:
            ingestor: The name of a client ingestor.
            fields: The fields that you expect, in order: ``"item STRING, cents I64"`` or an Arrow
                schema. The server refuses a mismatch. None uses the ingestor's current fields.
            domain: The ingestor's domain. Defaults to the session's.
            credit_batches: The most batches in flight, 1 to 1,024.
            credit_bytes: The most bytes of Arrow IPC in flight. A cluster allows 32 MiB by default.
            reopen: After STOP, make the next submit wait for START and reopen the producer,
                provided that its fields are unchanged (Client manual, B-16). Needs the bundled
                library.
            retry: Retry until the timeout while the endpoint is unavailable, as it can be just
                after START or a failover. If false, make a single attempt.
            timeout: Seconds to wait. None waits up to ``retry_timeout``.
            cancel: A token that ends the wait.

        Returns:
            The producer. Close it, or use it as a context manager.

        Raises:
            RejectedError: The server refused, for example during a transaction. See ``refusal``.
        """
        if reopen:
            require("nxx_producer_reopen", "reopen=True")
        domain = self._resolve_domain(domain)
        deadline = Deadline(timeout, cancel)
        ingestor = fold_name(ingestor, "ingestor")
        if fields is None:
            fields = self._look_up_fields("producer", domain, ingestor, deadline)
        request = OpenRequest("producer", domain, ingestor, fields, credit_batches, credit_bytes)
        pointer = self._open(request, deadline, retry=retry)
        return Producer(self._handle, domain, ingestor, pointer, reopen=reopen)

    def open_consumer(
        self,
        emitter: str,
        fields: SchemaLike | None = None,
        *,
        domain: str | None = None,
        credit_batches: int = 1,
        credit_bytes: int | None = None,
        reopen: bool = False,
        retry: bool = True,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> Consumer:
        """Open a consumer, which receives batches from an emitter (guide: "Consumers").

        Args:
            emitter: The name of a client emitter.
            fields: The fields that you expect, as for ``open_producer``.
            domain: The emitter's domain. Defaults to the session's.
            credit_batches: The most unsettled deliveries, 1 to 1,024. The ACK TIMEOUT of each
                runs from the moment the server assigns it, so this times your handler's time must
                stay below that timeout. Threads that share the consumer need one batch each.
            credit_bytes: The most unsettled bytes of Arrow IPC. It must hold the emitter's
                largest batch. None asks for 8 MiB, and for up to 32 MiB if that is too little.
            reopen: After STOP, make the next read wait for START and reopen the consumer,
                provided that its fields are unchanged (Client manual, B-16). Needs the bundled
                library.
            retry: Retry until the timeout while the endpoint is unavailable, as it can be just
                after START or a failover. If false, make a single attempt.
            timeout: Seconds to wait. None waits up to ``retry_timeout``.
            cancel: A token that ends the wait.

        Returns:
            The consumer. Close it, or use it as a context manager.

        Raises:
            RejectedError: The server refused, for example during a transaction. See ``refusal``.
        """
        if reopen:
            require("nxx_consumer_reopen", "reopen=True")
        domain = self._resolve_domain(domain)
        deadline = Deadline(timeout, cancel)
        emitter = fold_name(emitter, "emitter")
        if fields is None:
            fields = self._look_up_fields("consumer", domain, emitter, deadline)
        sizes = CONSUMER_BYTES if credit_bytes is None else (credit_bytes,)
        for size in sizes:
            request = OpenRequest("consumer", domain, emitter, fields, credit_batches, size)
            try:
                pointer = self._open(request, deadline, retry=retry)
                break
            except RejectedError as error:
                if error.refusal != OpenRefusal.INVALID_LIMITS or size == sizes[-1]:
                    raise
        return Consumer(self._handle, domain, emitter, pointer, reopen=reopen)

    def _open(self, request: OpenRequest, deadline: Deadline, *, retry: bool) -> CData:
        """Open a native producer or consumer. If its name is unknown, suggest those that exist."""
        seconds = deadline.remaining()
        if seconds == math.inf:
            seconds = self._settings.timeouts.get("retry_timeout", DEFAULT_RETRY_TIMEOUT_S)
        try:
            return request.retry(self._handle, deadline, seconds if retry else 0)
        except RejectedError as error:
            if error.refusal == OpenRefusal.ENDPOINT_NOT_FOUND:
                model = _MODELS[request.kind]
                error.hint = self._suggest_names(request.name, model, request.domain, deadline)
            raise

    def _look_up_fields(self, kind: str, domain: str, name: str, deadline: Deadline) -> str:
        """Look up the current fields of an ingestor or emitter, or raise RejectedError."""
        try:
            reply = self._show(_MODELS[kind], name, domain, deadline)
            if schema := find_client_schema(reply):
                reply = self._show("schema", schema, domain, deadline)
                if fields := find_fields(reply):
                    return fields
            reason = "the reply to SHOW CREATE has an unknown format"
        except CommandFailed as error:
            reason = error.outcome.message
        except UncertainError as error:
            raise without_effect(error, "nothing was opened") from None
        # SHOW CREATE fails with text only. An open that cannot match gets a typed refusal.
        request = OpenRequest(kind, domain, name, "unknown_fields_ BOOL", 1, PRODUCER_BYTES)
        try:
            self._open(request, deadline, retry=False)
        except RejectedError as error:
            if error.refusal not in _REFUSALS_OF_EXISTING_ENDPOINTS:
                raise
        raise RejectedError(f"cannot look up the fields of {name}: {reason}; pass fields=")

    def _show(self, model: str, name: str, domain: str, deadline: Deadline) -> str:
        show = self._prepare(f"SHOW CREATE {model.upper()} {identifier(name, model)};", domain)
        outcome = show.run(timeout=deadline.remaining(), cancel=deadline.cancel)
        return outcome.message

    def relay_state(
        self,
        relay: str,
        *,
        key: Mapping[str, object] | None = None,
        domain: str | None = None,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> pyarrow.Table:
        """Read the materialized state of a relay, in pages of the server's default size.

        Args:
            relay: A relay WITH MATERIALIZED STATE.
            key: The key of a single branch, such as ``{"desk": "fx"}``. Defaults to all.
                The server converts no value, so its fields must be STRING, BOOL, I64, F64 or
                DURATION. For other types, read all branches and filter the table.
            domain: The relay's domain. Defaults to the session's.
            timeout: Seconds to wait for all pages.
            cancel: A token that ends the wait.

        Returns:
            A pyarrow table with the row of each branch that has the latest event time. The
            server adds the columns ``ingested_at_low_watermark`` and
            ``ingested_at_high_watermark``, with a numbered suffix if a field has such a name.

        Raises:
            CommandFailed: The relay keeps no state, or the state kept changing between pages.
            RejectedError: The server is an older one that reports state only as text.
        """
        require("nxx_outcome_details", "relay_state()")
        arrow = import_pyarrow()
        deadline = Deadline(timeout, cancel)
        parts: list[pyarrow.RecordBatch] = []
        query = state_statement(relay, key)
        after = ""
        restarts = 0
        page_rows = 1
        while True:
            try:
                outcome = self.execute(
                    f"{query}{after};",
                    domain=self._resolve_domain(domain),
                    timeout=deadline.remaining(),
                    cancel=deadline.cancel,
                )
            except CommandFailed:
                if not after or restarts == MAX_RESTARTS:
                    raise
                # The state changed, so the earlier pages are stale.
                parts = []
                after = ""
                restarts += 1
                continue
            if outcome.state is None:
                raise RejectedError(
                    f"the server shows the state of a relay only as text: {outcome.message}"
                )
            page = [part.to_arrow() for part in outcome.state.batches]
            parts += page
            if not outcome.state.continuation:
                return arrow.Table.from_batches(parts) if parts else arrow.table({})
            # AFTER needs a LIMIT, and the size of an earlier page is known to be allowed.
            page_rows = max(page_rows, sum(part.num_rows for part in page))
            after = bind_params(" LIMIT $1 AFTER $2", [page_rows, outcome.state.continuation])

    # Completion

    def suggest(
        self,
        text: str,
        cursor: int | None = None,
        *,
        page_size: int = 20,
        continuation: str | None = None,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> Suggestions:
        """Request completions for a partial command.

        Args:
            text: The command so far.
            cursor: The character offset to complete at. Defaults to the end.
            page_size: The most suggestions to return, 1 to 100.
            continuation: The previous page's ``continuation``, to get the next page.
            timeout: Seconds to wait. None waits up to ``retry_timeout``.
            cancel: A token that ends the wait.

        Returns:
            One page of suggestions.

        Raises:
            InvalidArgumentError: ``cursor`` or ``page_size`` is out of range.
        """
        data = encode(text, "the text to complete")
        if cursor is not None and not 0 <= cursor <= len(text):
            raise InvalidArgumentError(
                f"cursor must be 0 to {len(text)}, the length of the text, not {cursor}"
            )
        offset = len(text[:cursor].encode("utf-8"))
        page = page_size, *optional(continuation, "the continuation")
        out = Owner("nx_suggestions", lib.nx_suggestions_free)
        arguments = data, len(data), offset, *page, TOKEN, out.address
        wait(self._handle, lib.nx_session_suggest, Deadline(timeout, cancel), *arguments)
        return read_suggestions(out.pointer, text)
