#!/usr/bin/env bash
# Installs the cross toolchains of build.py and the interpreters of check.py from conda-forge.
set -euo pipefail
tools=${NERVIX_TOOLCHAINS:-$(cd "$(dirname "$0")/.." && pwd)/build/toolchains}
create() { [ -d "$tools/$1" ] || micromamba create -qy -c conda-forge -p "$tools/$1" "${@:2}"; }

create rust --no-deps {rust,rust-src}=1.94.0 \
  rust-std-{x86_64-unknown-linux-gnu,aarch64-unknown-linux-gnu,aarch64-apple-darwin}=1.94.0
create windows-x86_64 --platform win-64 python=3.12
create macos-arm64 --platform osx-arm64 --no-deps python=3.12
CONDA_OVERRIDE_GLIBC=2.36 create linux-aarch64 --platform linux-aarch64 python=3.12
for version in 3.{10..12}; do create "python$version" "python=$version"; done
for version in 3.{13..14}; do create "python$version" "python=$version" python-gil; done
