"""A read-only S3 server for a folder: HeadObject, ranged GetObject and ListObjectsV2."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, unquote, urlsplit


@contextmanager
def serve_s3(root: Path) -> Iterator[int]:
    """Serve the subfolders of ``root`` as buckets, and yield the port."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            url = urlsplit(self.path)
            path = root / unquote(url.path).strip("/")
            status = 404
            body = b""
            headers = {}
            if path.parent == root:
                status = 200
                body = _list_bucket(path, parse_qs(url.query).get("prefix", [""])[0])
            elif path.is_file():
                status = 200
                body = path.read_bytes()
                if span := self.headers.get("Range"):
                    first, last = map(int, span.removeprefix("bytes=").split("-"))
                    headers["Content-Range"] = f"bytes {first}-{last}/{len(body)}"
                    status, body = 206, body[first : last + 1]
            self.send_response(status)
            for name, value in {**headers, "Content-Length": len(body)}.items():
                self.send_header(name, str(value))
            self.end_headers()
            if self.command == "GET":
                self.wfile.write(body)

        def do_HEAD(self) -> None:
            self.do_GET()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


def _list_bucket(bucket: Path, prefix: str) -> bytes:
    entries = [
        f"<Contents><Key>{key}</Key><Size>{path.stat().st_size}</Size></Contents>"
        for path in sorted(bucket.rglob("*"))
        if path.is_file() and (key := path.relative_to(bucket).as_posix()).startswith(prefix)
    ]
    body = f"<KeyCount>{len(entries)}</KeyCount>{''.join(entries)}"
    return f"<ListBucketResult>{body}</ListBucketResult>".encode()
