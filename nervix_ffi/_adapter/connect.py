"""Connecting, with the options and the signature of each generation."""

from __future__ import annotations

import os
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from nervix_ffi._adapter.routing import REPLACEMENTS, replacement
from nervix_ffi._adapter.sessions import adopt_session
from nervix_ffi._native.library import library, official
from nervix_ffi._native.marshal import NULL, check, unsupported_error
from nervix_ffi._native.owner import address_of, adopt
from nervix_ffi.errors import InvalidArgumentError

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

#: Values of the official nx_timeout_kind and nx_tls_requirement.
_TIMEOUT_KINDS = {"request": 2, "retry": 3, "archive": 4}
_TLS_REQUIRED = 2

_MAX_TIMEOUT_MS = 86_400_000

#: The options that have a CA file.
_options_with_ca: set[int] = set()


@replacement
def nxx_connect_options_new() -> CData:
    if library().generation == 1:
        raise unsupported_error("connecting with several servers, ca_file or session timeouts")
    options: CData = official.nx_connect_options_new()
    return options


@replacement
def nxx_connect_options_free(options: CData) -> None:
    _options_with_ca.discard(address_of(options))
    official.nx_connect_options_free(options)


@replacement
def nxx_connect_options_add_seed(options: CData, server: bytes, length: int) -> Any:
    return official.nx_connect_options_add_seed(options, server, length)


@replacement
def nxx_connect_options_ca_file(options: CData, path: bytes, _length: int) -> Any:
    try:
        pem = Path(os.fsdecode(path)).read_bytes()
    except OSError as error:
        raise InvalidArgumentError(f"cannot read ca_file: {error}") from error
    _options_with_ca.add(address_of(options))
    return official.nx_connect_options_ca_certificate(options, pem, len(pem))


def _set_timeout(kind: int, options: CData, milliseconds: int) -> Any:
    if milliseconds > _MAX_TIMEOUT_MS:
        raise unsupported_error("a session timeout of more than a day")
    return official.nx_connect_options_timeout(options, kind, milliseconds)


REPLACEMENTS.update(
    (f"nxx_connect_options_{name}_timeout", partial(_set_timeout, kind))
    for name, kind in _TIMEOUT_KINDS.items()
)


def _system_certificates() -> bytes:
    """Return the system's CA certificates as PEM. The official library trusts none by default."""
    import ssl

    certificates = ssl.create_default_context().get_ca_certs(binary_form=True)
    if not certificates:
        raise unsupported_error("https without ca_file, when Python finds no CA bundle,")
    return "".join(map(ssl.DER_cert_to_PEM_cert, certificates)).encode("ascii")


@replacement
def nx_session_connect(*arguments: Any) -> CData:
    with_options = list(arguments)
    with_options.insert(-2, NULL)  # The options precede the token and the result.
    return nxx_session_connect(*with_options)


@replacement
def nxx_session_connect(
    server: bytes,
    server_length: int,
    domain: CData | bytes,
    domain_length: int,
    username: CData | bytes,
    username_length: int,
    password: CData | bytes,
    password_length: int,
    options: CData,
    token: CData,
    out: CData,
) -> CData:
    target = server, server_length, domain, domain_length
    credentials = username, username_length, password, password_length
    if (username == NULL) != (password == NULL):
        raise InvalidArgumentError("pass both a username and a password, or neither")
    if library().generation == 1:
        check(official.nx_session_connect(*target, *credentials, token, out))
    else:
        if options == NULL:
            options = adopt(nxx_connect_options_new(), nxx_connect_options_free)
        if username != NULL:
            check(official.nx_connect_options_basic_auth(options, *credentials))
        if server.lower().startswith(b"https:"):
            # Never follow a redirect from https to http.
            check(official.nx_connect_options_tls_requirement(options, _TLS_REQUIRED))
            if address_of(options) not in _options_with_ca:
                pem = _system_certificates()
                check(official.nx_connect_options_ca_certificate(options, pem, len(pem)))
        check(official.nx_session_connect(*target, options, token, out))
    adopt_session(out[0], domain if isinstance(domain, bytes) else b"")
    return NULL
