"""Interrupt every public method at each point where CPython can run a signal handler."""
