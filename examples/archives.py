"""Upload a directory, then back up and restore a domain, with progress bars."""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

import nervix_ffi
from nervix_ffi.testing import LoopbackNode


def show_progress(done: int, total: int) -> None:
    bar = "#" * (40 * done // total)
    size = f"{done / 1e6:.1f} of {total / 1e6:.1f} MB"
    end = "\n" if done == total else ""
    sys.stderr.write(f"\r[{bar:.<40}] {size}{end}")


def main() -> None:
    with (
        tempfile.TemporaryDirectory() as folder,
        LoopbackNode() as node,
        nervix_ffi.connect(node.uri) as session,
    ):
        prices = Path(folder, "prices")
        prices.mkdir()
        (prices / "all.csv").write_text(
            "item,cents\n" + "lamp,4200\n" * 1_000_000
        )
        archive = Path(folder, "shop.backup")

        session.execute("CREATE UNPACED DOMAIN shop;")
        session.execute("USE shop;")
        session.execute("CREATE RESOURCE prices;")
        uploaded = session.execute(
            f"UPLOAD RESOURCE prices VERSION '{prices}';",
            progress=show_progress,
        )
        assert uploaded.upload is not None
        print(f"installed version {uploaded.upload.version}")

        saved = session.execute(
            f"BACKUP DOMAIN shop TO '{archive}';", progress=show_progress
        )
        assert saved.backup is not None
        print(f"the backup has {saved.backup.total_bytes} bytes")

        restored = session.execute(
            f"RESTORE DOMAIN shop AS copy FROM '{archive}';",
            progress=show_progress,
        )
        assert restored.restore is not None
        for domain in restored.restore.domains:
            print(
                f"{domain.source} is back as {domain.domain}, {domain.status}"
            )


if __name__ == "__main__":
    main()
