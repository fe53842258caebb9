"""The settings of a session (from arguments, a URL and the environment) and of a command."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from nervix_ffi._native.lexer import fold_name
from nervix_ffi._native.library import CData, ffi, lib
from nervix_ffi._native.log import logger
from nervix_ffi._native.marshal import NULL, check, encode, optional
from nervix_ffi._native.owner import adopt
from nervix_ffi.errors import InvalidArgumentError

if TYPE_CHECKING:
    from nervix_ffi._results.outcome import PreviewId

DEFAULT_PORT = 47391
DEFAULT_SERVER = f"http://127.0.0.1:{DEFAULT_PORT}"
DEFAULT_USER = "default"

TIMEOUT_OPTIONS = (
    "request_timeout",
    "retry_timeout",
    "archive_timeout",
    "keepalive_interval",
    "keepalive_timeout",
)

# Errors quote servers, so this is strict enough that no part of a password can pass for one.
_HOST = r"\s*(?:\[[^]/@]*\]|[^]/@?#:,[]*)(?::\d*)?\s*"
_ADDRESS = re.compile(r"(https?://)?[^/@?#]*/?", re.IGNORECASE)
_URL = re.compile(
    rf"nervix(?P<tls>s?)://(?:(?P<credentials>[^/]*)@)?(?P<hosts>{_HOST}(?:,{_HOST})*)"
    r"(?:/(?P<domain>[^/@?#]*))?/?(?:\?(?P<query>[^@#]*))?",
    re.IGNORECASE,
)


@dataclass(frozen=True)
class Settings:
    """The servers, credentials and timeouts of a session."""

    servers: tuple[str, ...]
    domain: str | None
    username: str | None
    password: str | None = field(repr=False)
    ca_file: str | os.PathLike[str] | None
    #: The ``TIMEOUT_OPTIONS`` that were set, in seconds.
    timeouts: dict[str, float]
    #: The environment variables that were used.
    variables: tuple[str, ...]

    def is_default(self) -> bool:
        """Return whether the only server is the default port of this machine, without TLS."""
        local = rf"http://(localhost|127\.0\.0\.1):{DEFAULT_PORT}/?"
        return all(re.fullmatch(local, server) for server in self.servers)

    def warn_about_cleartext(self) -> None:
        """Log a warning if the password would leave this machine without TLS."""
        if not self.password:
            return
        exposed = [name for name in self.servers if not _has_tls(name) and not _is_local(name)]
        if exposed:
            logger.warning(
                "the password is sent to %s without encryption; use nervixs:// or https://",
                ", ".join(exposed),
            )

    def arguments(self) -> tuple[Any, ...]:
        """Return the leading arguments of nx_session_connect."""
        address = encode(self.servers[0], "server")
        return (
            *(address, len(address)),
            *optional(self.domain, "the domain"),
            *optional(self.username, "the username"),
            *_hide(self.password),
        )

    def has_options(self) -> bool:
        """Return whether connecting needs more than ``arguments``."""
        return len(self.servers) > 1 or self.ca_file is not None or bool(self.timeouts)

    def timeouts_ms(self) -> Iterator[tuple[str, int]]:
        """Check the timeouts, and yield each name with its milliseconds."""
        for name, seconds in self.timeouts.items():
            if not isinstance(seconds, (int, float)):
                raise TypeError(f"{name} must be a number of seconds, not {type(seconds).__name__}")
            if not 0.001 <= seconds < 1e9:
                raise InvalidArgumentError(f"{name} must be 0.001 to 1e9 seconds, not {seconds}")
            yield name, round(seconds * 1000)


def _hide(password: str | None) -> tuple[CData, int]:
    """Return a pointer and a length. Error reporters print variables, and would show bytes."""
    if password is None:
        return NULL, 0
    return ffi.new("uint8_t[]", password.encode()), len(password.encode())


def bind_connect(settings: Settings) -> Callable[..., CData]:
    """Return the call that connects. It takes a token and the address for the session."""
    if not settings.has_options():
        return partial(lib.nx_session_connect, *settings.arguments())
    options = adopt(lib.nxx_connect_options_new(), lib.nxx_connect_options_free)
    for server in settings.servers[1:]:
        address = encode(server, "each server")
        check(lib.nxx_connect_options_add_seed(options, address, len(address)))
    if settings.ca_file is not None:
        path = os.fsencode(settings.ca_file)
        check(lib.nxx_connect_options_ca_file(options, path, len(path)))
    for name, milliseconds in settings.timeouts_ms():
        check(getattr(lib, f"nxx_connect_options_{name}")(options, milliseconds))
    arguments: tuple[Any, ...] = (*settings.arguments(), options)
    return partial(lib.nxx_session_connect, *arguments)


def _has_tls(address: str) -> bool:
    return address.lower().startswith("https://")


def _is_local(address: str) -> bool:
    import ipaddress  # Both are slow to import.
    from urllib.parse import urlsplit

    try:
        host = urlsplit(address).hostname or ""
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def _parse_addresses(text: str) -> list[str]:
    """Split a list such as "node-1,node-2:5000". Each address inherits the previous scheme."""
    addresses = []
    scheme = "http"
    for address in text.split(","):
        prefix, separator, host = address.strip().rpartition("://")
        scheme = prefix if separator else scheme
        addresses.append(f"{scheme}://{_with_port(host)}")
    return addresses


def _with_port(host: str) -> str:
    """Add the default port. The official library would take that of http or https instead."""
    name = host.removesuffix("/")
    if name.endswith(":") and ":" not in name[:-1].rpartition("]")[2]:
        raise InvalidArgumentError("a server's port must be a number; add it, or remove the colon")
    return f"{name}:{DEFAULT_PORT}" if name and ":" not in name.rpartition("]")[2] else host


def _unquote(text: str) -> str:
    from urllib.parse import unquote  # Slow to import.

    return unquote(text)


def _parse_query(query: str) -> dict[str, Any]:
    """Parse the options of a URL. Errors do not quote it, since it may contain a password."""
    options: dict[str, Any] = {}
    for pair in filter(None, query.split("&")):
        name, _, value = map(_unquote, pair.partition("="))
        if name not in ("ca_file", *TIMEOUT_OPTIONS):
            raise InvalidArgumentError(
                f"the URL has an unknown option; use ca_file, {', '.join(TIMEOUT_OPTIONS)}"
            )
        if name in options or not value:
            raise InvalidArgumentError(f"the URL option {name} needs exactly one value")
        try:
            options[name] = value if name == "ca_file" else float(value)
        except ValueError:
            raise InvalidArgumentError(f"the URL option {name} must be in seconds") from None
    return options


def _parse_server(text: str, source: str) -> tuple[list[str], dict[str, Any]]:
    """Return the addresses in a URL or an address list, and the other settings that it has."""
    if not isinstance(text, str):
        raise TypeError(f"each server must be a str, not {type(text).__name__}")
    if url := _URL.fullmatch(text):
        username, _, password = (url["credentials"] or "").partition(":")
        parts = {"username": username, "password": password, "domain": url["domain"]}
        settings = {name: _unquote(value) for name, value in parts.items() if value}
        settings |= _parse_query(url["query"] or "")
        return _parse_addresses(f"http{url['tls'].lower()}://{url['hosts']}"), settings
    if all(_ADDRESS.fullmatch(address.strip()) for address in text.split(",")):
        return _parse_addresses(text), {}
    # The text may contain a password, so the message does not quote it.
    raise InvalidArgumentError(
        f"{source} must be an address like node-1:47391 or https://node-1, or a URL like "
        "nervix://user:password@server/domain. Write nervixs:// for https, and / in a password "
        "as %2F"
    )


def read_settings(
    server: str | Iterable[str] | None,
    *,
    domain: str | None,
    username: str | None,
    password: str | None,
    ca_file: str | os.PathLike[str] | None,
    **timeouts: float | None,
) -> Settings:
    """Resolve the arguments of ``connect``."""
    try:
        return _resolve_settings(server, domain, username, password, ca_file, timeouts)
    except (InvalidArgumentError, TypeError) as error:
        # Error reporters print the variables of each frame, and those below have the password.
        error.__context__ = None
        raise error.with_traceback(None) from None


def _resolve_settings(
    server: str | Iterable[str] | None,
    domain: str | None,
    username: str | None,
    password: str | None,
    ca_file: str | os.PathLike[str] | None,
    timeouts: dict[str, float | None],
) -> Settings:
    variables: list[str] = []
    from_url: dict[str, Any] = {}

    def resolve(name: str, argument: Any) -> Any:
        value = from_url.get(name) if argument is None else argument
        variable = f"NERVIX_{name.upper()}"
        if value is None and os.environ.get(variable):
            variables.append(variable)
            return os.environ[variable]
        return value

    targets = resolve("server", server)
    targets = DEFAULT_SERVER if targets is None else targets
    if not isinstance(targets, Iterable):
        raise TypeError(f"server must be a str or a list of str, not {type(targets).__name__}")
    servers = []
    for text in [targets] if isinstance(targets, str) else targets:
        addresses, settings = _parse_server(text, "NERVIX_SERVER" if variables else "the server")
        servers += addresses
        from_url |= settings
    if not servers:
        raise InvalidArgumentError("the list of servers is empty; pass at least one, or None")
    ca_file = resolve("ca_file", ca_file) or None
    insecure = [address for address in servers if not _has_tls(address)]
    if insecure and ca_file is not None:
        source = "NERVIX_CA_FILE" if "NERVIX_CA_FILE" in variables else "ca_file"
        raise InvalidArgumentError(
            f"{source} is for https:// or nervixs:// addresses, and {insecure[0]} is neither; "
            "change the address, or leave out the CA file"
        )
    domain = resolve("domain", domain)
    username = resolve("username", username) or None
    password = resolve("password", password)
    if username is None and password == "":
        password = None
    optional(password, "the password")  # Validates it.
    url_timeouts = {name: from_url[name] for name in TIMEOUT_OPTIONS if name in from_url}
    return Settings(
        tuple(servers),
        None if domain in (None, "") else fold_name(domain, "domain"),
        DEFAULT_USER if username is None and password is not None else username,
        password,
        ca_file,
        url_timeouts | {name: value for name, value in timeouts.items() if value is not None},
        tuple(variables),
    )


def prepare_options(
    domain: str | None,
    transaction: str | None,
    reference: str | None,
    position: int | None,
    preview: PreviewId | None,
) -> CData:
    """Return an nxx_prepare_options, or NULL if every option is None."""
    if (domain, transaction, reference, position, preview) == (None,) * 5:
        return NULL
    options = adopt(lib.nxx_prepare_options_new(), lib.nxx_prepare_options_free)
    if domain is not None:
        data = encode(fold_name(domain, "domain"), "the domain")
        check(lib.nxx_prepare_options_domain(options, data, len(data)))
    if transaction is not None:
        data = encode(transaction, "the transaction")
        check(lib.nxx_prepare_options_transaction(options, data, len(data)))
    if reference is not None:
        data = encode(reference, "the reference")
        check(lib.nxx_prepare_options_reference(options, data, len(data)))
    if position is not None:
        check(lib.nxx_prepare_options_position(options, position))
    if preview is not None:
        data = encode(preview.transaction, "the transaction")
        check(
            lib.nxx_prepare_options_preview(
                options, data, len(data), preview.position, preview.digest, len(preview.digest)
            )
        )
    return options
