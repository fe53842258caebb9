"""A fake cargo that logs its arguments and reports prebuilt artifacts."""

import json
import sys
from pathlib import Path

ARTIFACTS = ("ffi", "cdylib", "libnervix_client_ffi.so"), ("node", "bin", "nervix-loopback")

core, built, log_path, status, *arguments = sys.argv[1:]
with Path(log_path).open("a") as log:
    print(json.dumps(arguments), file=log)
if int(status):
    print("error: it does not compile", file=sys.stderr)
    sys.exit(int(status))
for crate, kind, name in ARTIFACTS:
    path = str(Path(built, name))
    artifact = {
        "reason": "compiler-artifact",
        "manifest_path": str(Path(core, crate, "Cargo.toml")),
        "target": {"kind": [kind], "name": name},
        "filenames": [path],
        "executable": path if kind == "bin" else None,
    }
    print(json.dumps(artifact))
print(json.dumps({"reason": "build-finished", "success": True}))
