"""Programs that the stress tests run in subprocesses."""
