"""What ``connect`` is told: by its arguments, by a URL, and by environment variables, in this order."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any
from urllib.parse import unquote

from nervix_ffi._lexer import fold_name
from nervix_ffi._library import ffi, lib
from nervix_ffi._native import check, encode, optional, require
from nervix_ffi.errors import InvalidArgumentError

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

DEFAULT_SERVER = "http://127.0.0.1:47391"
DEFAULT_USER = "default"

#: nervix://user:password@server,server/domain
_URL = re.compile(r"nervix(s?)://(?:([^/]*)@)?([^/]*)(?:/([^/]*))?/?", re.IGNORECASE)

#: http://server:port
_ADDRESS = re.compile(r"(https?://)?[^/@]*/?", re.IGNORECASE)


@dataclass(frozen=True)
class Settings:
    """Where a session connects, and as whom."""

    servers: tuple[str, ...]
    domain: str | None
    username: str | None
    password: str | None = field(repr=False)
    ca_file: str | os.PathLike[str] | None
    #: Timeouts of later calls, in seconds, by the names of their options.
    timeouts: dict[str, float]
    #: The environment variables that were used.
    variables: tuple[str, ...]

    def arguments(self) -> tuple[object, ...]:
        """The first arguments of nx_session_connect."""
        address = encode(self.servers[0], "server")
        return (
            *(address, len(address)),
            *optional(self.domain, "the domain"),
            *optional(self.username, "the username"),
            *optional(self.password, "the password"),
        )

    def options(self) -> CData | None:
        """The native options. None when all of them have their defaults."""
        if len(self.servers) == 1 and self.ca_file is None and not self.timeouts:
            return None
        require(
            "nxx_connect_options_",
            "connecting with several servers, ca_file or a timeout for later calls",
        )
        options = ffi.gc(lib.nxx_connect_options_new(), lib.nxx_connect_options_free)
        for server in self.servers[1:]:
            address = encode(server, "each server")
            check(lib.nxx_connect_options_add_seed(options, address, len(address)))
        if self.ca_file is not None:
            path = os.fsencode(self.ca_file)
            check(lib.nxx_connect_options_ca_file(options, path, len(path)))
        for name, seconds in self.timeouts.items():
            if not isinstance(seconds, (int, float)):
                raise TypeError(
                    f"{name} is a number of seconds or None, not {type(seconds).__name__}"
                )
            if not 0.001 <= seconds < 1e9:
                raise InvalidArgumentError(
                    f"{name} is a number of seconds, 0.001 or more, not {seconds}"
                )
            check(getattr(lib, f"nxx_connect_options_{name}")(options, round(seconds * 1000)))
        return options


def _addresses(text: str) -> list[str]:
    """The servers in a text like "node-1,node-2:5000". One without a scheme has that of the one before it."""
    found, scheme = [], "http"
    for address in text.split(","):
        before, separator, host = address.strip().rpartition("://")
        scheme = before if separator else scheme
        found.append(f"{scheme}://{host}")
    return found


def read_settings(
    server: str | Iterable[str] | None,
    *,
    domain: str | None,
    username: str | None,
    password: str | None,
    ca_file: str | os.PathLike[str] | None,
    **timeouts: float | None,
) -> Settings:
    """The settings of a session."""
    variables = []

    def first(name: str, *given: Any) -> Any:
        """The first that is not None, or else what the environment variable says."""
        found = next((one for one in given if one is not None), None)
        if found is None and (found := os.environ.get(name) or None) is not None:
            variables.append(name)
        return found

    given = first("NERVIX_SERVER", server)
    given = DEFAULT_SERVER if given is None else given
    what = "NERVIX_SERVER" if variables else "the server"
    if not isinstance(given, (str, Iterable)):
        raise TypeError(f"the server is text (str), or several texts, not {type(given).__name__}")
    servers, user, secret, place = [], None, None, None
    for text in [given] if isinstance(given, str) else given:
        if not isinstance(text, str):
            raise TypeError(f"each server is text (str), not {type(text).__name__}")
        url = _URL.fullmatch(text)
        if url is None and not all(_ADDRESS.fullmatch(one.strip()) for one in text.split(",")):
            # The message does not show the text, since it may have a password.
            raise InvalidArgumentError(
                f"{what} must be an address like node-1:47391 or https://node-1, or a URL like "
                "nervix://user:password@server/domain. Write nervixs:// for https, and / in a password as %2F"
            )
        if url is None:
            servers += _addresses(text)
            continue
        if url[2]:
            user, _, secret = (unquote(part) or None for part in url[2].partition(":"))
        place = unquote(url[4] or "") or place
        servers += _addresses(f"http{url[1].lower()}://{url[3]}")
    if not servers:
        raise InvalidArgumentError(
            "the list of servers is empty: name at least one, or leave it out"
        )
    plain = [address for address in servers if not address.lower().startswith("https://")]
    if plain and ca_file is not None:
        raise InvalidArgumentError(
            f"ca_file is for https:// or nervixs:// addresses, and {plain[0]} is neither"
        )
    domain = first("NERVIX_DOMAIN", domain, place)
    username = first("NERVIX_USERNAME", username, user)
    password = first("NERVIX_PASSWORD", password, secret)
    return Settings(
        tuple(servers),
        None if domain is None else fold_name(domain, "domain"),
        DEFAULT_USER if username is None and password is not None else username,
        password,
        first("NERVIX_CA_FILE", ca_file),
        {name: seconds for name, seconds in timeouts.items() if seconds is not None},
        tuple(variables),
    )
