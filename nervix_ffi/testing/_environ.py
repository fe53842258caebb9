"""The environment that points a program under test at a test server."""

from __future__ import annotations

import os


def environ_for(
    server: str,
    *,
    domain: str | None,
    username: str | None = None,
    password: str | None = None,
    ca_file: str | os.PathLike[str] | None = None,
) -> dict[str, str]:
    """Return every variable that ``connect`` reads. An empty one hides an inherited value."""
    return {
        "NERVIX_SERVER": server,
        "NERVIX_DOMAIN": domain or "",
        "NERVIX_USERNAME": username or "",
        "NERVIX_PASSWORD": password or "",
        "NERVIX_CA_FILE": os.fspath(ca_file or ""),
    }
