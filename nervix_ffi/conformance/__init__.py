"""The conformance probes. Run ``python -m nervix_ffi.conformance --help`` for their usage."""
