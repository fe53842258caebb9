"""The blocking API. Most modules are generated from ``nervix_ffi.aio``, and say so."""
