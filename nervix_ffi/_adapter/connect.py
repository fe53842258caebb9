"""Connecting, with the options and the signature of each generation."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

from nervix_ffi._adapter.routing import refuse
from nervix_ffi._adapter.sessions import adopt_session
from nervix_ffi._native.library import CData, library, official
from nervix_ffi._native.marshal import NULL, check, encode, unsupported_error
from nervix_ffi._native.owner import adopt
from nervix_ffi._native.settings import Settings
from nervix_ffi.errors import InvalidArgumentError

#: Values of the official nx_timeout_kind and nx_tls_requirement.
_TIMEOUT_KINDS = {"request_timeout": 2, "retry_timeout": 3, "archive_timeout": 4}
_TLS_REQUIRED = 2

_MAX_TIMEOUT_MS = 86_400_000


def bind_connect(settings: Settings) -> Callable[..., CData]:
    """Return the call that connects, in place of ``nervix_ffi._native.settings.bind_connect``."""
    arguments = settings.arguments()
    target, credentials = arguments[:4], arguments[4:]
    if (settings.username is None) != (settings.password is None):
        raise InvalidArgumentError("pass both a username and a password, or neither")
    if library().generation > 1:
        arguments = *target, _new_options(settings, credentials)
    elif settings.has_options():
        raise unsupported_error("connecting with several servers, ca_file or session timeouts")

    def connect(token: CData, out: CData) -> CData:
        check(official.nx_session_connect(*arguments, token, out))
        adopt_session(out[0], (settings.domain or "").encode())
        return NULL

    return connect


def _new_options(settings: Settings, credentials: tuple[object, ...]) -> CData:
    options = adopt(official.nx_connect_options_new(), official.nx_connect_options_free)
    for server in settings.servers[1:]:
        address = encode(server, "each server")
        check(official.nx_connect_options_add_seed(options, address, len(address)))
    for name, milliseconds in settings.timeouts_ms():
        if name not in _TIMEOUT_KINDS:
            refuse(f"nxx_connect_options_{name}")
        if milliseconds > _MAX_TIMEOUT_MS:
            raise unsupported_error("a session timeout of more than a day")
        check(official.nx_connect_options_timeout(options, _TIMEOUT_KINDS[name], milliseconds))
    if settings.username is not None:
        check(official.nx_connect_options_basic_auth(options, *credentials))
    if settings.servers[0].lower().startswith("https:"):  # Never follow a redirect to http.
        check(official.nx_connect_options_tls_requirement(options, _TLS_REQUIRED))
    if any(server.lower().startswith("https:") for server in settings.servers):
        pem = _system_certificates() if settings.ca_file is None else _read_ca(settings.ca_file)
        check(official.nx_connect_options_ca_certificate(options, pem, len(pem)))
    return options


def _read_ca(path: str | os.PathLike[str]) -> bytes:
    try:
        return Path(os.fsdecode(path)).read_bytes()
    except OSError as error:
        raise InvalidArgumentError(f"cannot read ca_file: {error}") from error


def _system_certificates() -> bytes:
    """Return the system's CA certificates as PEM. The official library trusts none by default."""
    import ssl

    certificates = ssl.create_default_context().get_ca_certs(binary_form=True)
    if not certificates:
        raise unsupported_error("https without ca_file, when Python finds no CA bundle,")
    return "".join(map(ssl.DER_cert_to_PEM_cert, certificates)).encode("ascii")
