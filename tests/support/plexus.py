"""Translate the suite's `nxel` statements for nodes that speak `nxsm`."""

from __future__ import annotations

import functools
import os
import re
from pathlib import Path
from typing import Any

import pytest

from nervix_ffi.testing import LoopbackNode

NXSM_HEADS = {
    r"\bPARAMETRIZER\b": "BRANCH",
    r"CLIENT PRODUCER (INGESTOR \w+\s+FROM)": r"\1 CLIENT",
    r"CLIENT CONSUMER (EMITTER [\w\s,]+?\s)((?:AT|DE)TACHED\s+)?TO\b": r"\2\1TO CLIENT",
}


def for_protocol(text: str, protocol: str | None = None) -> str:
    """Rewrite statement heads for a protocol version, by default that of ``--protocol``."""
    if (protocol or os.environ.get("NERVIX_LOOPBACK_PROTOCOL")) == "nxsm":
        for head, replacement in NXSM_HEADS.items():
            text = re.sub(head, replacement, text)
    return text


def translate_graphs(patch: pytest.MonkeyPatch) -> None:
    """Translate the graph of every node that takes its protocol version from ``--protocol``."""
    start = LoopbackNode.__init__

    @functools.wraps(start)
    def start_translated(*arguments: Any, **options: Any) -> None:
        graph = options.get("load")
        if isinstance(graph, Path) and graph.is_file():
            graph = graph.read_text(encoding="utf-8")
        if isinstance(graph, str) and not options.get("protocol") and for_protocol(graph) != graph:
            options["load"] = for_protocol(graph)
        start(*arguments, **options)

    patch.setattr(LoopbackNode, "__init__", start_translated)
