"""Programs that the integration tests run in a separate interpreter."""

from pathlib import Path


def read_program(name: str) -> str:
    """Return the source of a program in this directory."""
    return Path(__file__).with_name(f"{name}.py").read_text(encoding="utf-8")
