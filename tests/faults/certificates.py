"""A certificate authority for TLS tests."""

from datetime import datetime
from pathlib import Path
from typing import Any

import trustme

from nervix_ffi.testing import LoopbackNode
from tests.support import GRAPH

CREDENTIALS = {"username": "ada", "password": "correct-horse-battery"}


class CertificateAuthority:
    """A test CA. `file` is the path of its certificate."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self._ca = trustme.CA()
        self._folder = folder
        self.file = folder / "ca.pem"
        self._ca.cert_pem.write_to_path(str(self.file))

    def issue(self, *names: str, **validity: datetime) -> tuple[Path, Path]:
        """Issue a certificate and return the paths of its chain and key."""
        issued = self._ca.issue_cert(*names, **validity)
        chain, key = self._folder / "chain.pem", self._folder / "key.pem"
        chain.write_bytes(b"".join(blob.bytes() for blob in issued.cert_chain_pems))
        issued.private_key_pem.write_to_path(str(key))
        return chain, key

    def issue_own(self) -> tuple[Path, Path]:
        """Return the paths of the CA's own certificate and key."""
        key = self._folder / "ca-key.pem"
        self._ca.private_key_pem.write_to_path(str(key))
        return self.file, key

    def node(
        self, nodes: int = 1, *, names: tuple[str, ...] = ("127.0.0.1",), **options: Any
    ) -> LoopbackNode:
        """Start TLS nodes with the test graph."""
        validity = {
            name: options.pop(name) for name in ("not_before", "not_after") if name in options
        }
        chain, key = self.issue(*names, **validity)
        options = {
            "load": GRAPH,
            "user": CREDENTIALS["username"],
            "password": CREDENTIALS["password"],
            **options,
        }
        return LoopbackNode(nodes, tls_cert=chain, tls_key=key, **options)
