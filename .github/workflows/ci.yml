# This workflow passes actionlint, but it has not run yet.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix:
        include:
          - { python: "3.10", rust: "1.88", dependencies: lowest }
          - { python: "3.10", rust: stable, dependencies: latest }
          - { python: "3.14", rust: stable, dependencies: latest }
    steps:
      - uses: actions/checkout@df4cb1c069e1874edd31b4311f1884172cec0e10 # v6.0.3
        with:
          persist-credentials: false
      - uses: actions/setup-python@a309ff8b426b58ec0e2a45f0f869d46889d02405 # v6.2.0
        with:
          python-version: ${{ matrix.python }}
      - run: rustup default ${{ matrix.rust }}
      - run: sudo apt-get update && sudo apt-get install -y valgrind
      - run: pip install -e '.[integration]' -r tools/requirements.txt
      - if: matrix.dependencies == 'lowest'
        run: |
          pip install uv
          uv pip compile pyproject.toml --extra cli --resolution lowest-direct -o lowest.txt
          pip install -r lowest.txt
      - run: python -m pytest -n 4 --dist worksteal --cov --cov-fail-under=0
      - run: python -m pytest -n 4 --dist worksteal --cov --cov-append --integration
      - run: .ci/test-nxsm

  lint:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@df4cb1c069e1874edd31b4311f1884172cec0e10 # v6.0.3
        with:
          persist-credentials: false
      - uses: actions/setup-python@a309ff8b426b58ec0e2a45f0f869d46889d02405 # v6.2.0
        with:
          python-version: "3.11"
      - run: rustup default 1.95 && rustup component add clippy rustfmt
      - run: pip install -e '.[integration]'
      - run: pip install -r tools/requirements.txt
      - run: tools/lint
      - run: cargo install --locked cargo-deny@0.22.3
      - run: cargo deny --manifest-path core/Cargo.toml --locked check advisories licenses sources
      - run: go run github.com/rhysd/actionlint/cmd/actionlint@v1.7.12

  real-server:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@df4cb1c069e1874edd31b4311f1884172cec0e10 # v6.0.3
        with:
          persist-credentials: false
      - uses: actions/setup-python@a309ff8b426b58ec0e2a45f0f869d46889d02405 # v6.2.0
        with:
          python-version: "3.14"
      - run: pip install -e '.[integration]'
      - run: .github/start-nervix
      - run: python -m pytest tests -m real_server --nervix-server=nervix://default:trial@127.0.0.1
      - if: failure()
        run: docker logs nervix
