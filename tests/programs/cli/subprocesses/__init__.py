"""Programs that the command-line tests run in a separate process."""
