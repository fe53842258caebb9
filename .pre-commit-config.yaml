# Fast checks, using the tools in your environment: `pip install pre-commit && pre-commit install`.
repos:
  - repo: local
    hooks:
      - id: ruff
        name: ruff check
        entry: ruff check --force-exclude
        language: system
        types_or: [python, pyi, jupyter]
      - id: ruff-format
        name: ruff format
        entry: ruff format --force-exclude
        language: system
        types_or: [python, pyi, jupyter]
      - id: mypy
        name: mypy
        entry: mypy
        language: system
        pass_filenames: false
        types_or: [python, pyi]
      - id: make-sync
        name: the blocking modules are made from aio/
        entry: python tools/codegen/make_sync.py --check
        language: system
        pass_filenames: false
        files: ^nervix_ffi/.*\.py$
      - id: cargo-fmt
        name: cargo fmt
        entry: cargo fmt --all --check --manifest-path core/Cargo.toml
        language: system
        pass_filenames: false
        types: [rust]
