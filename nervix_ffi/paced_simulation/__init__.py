"""The paced simulation. Run ``python -m nervix_ffi.paced_simulation --help`` for its usage."""
