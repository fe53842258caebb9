"""The feature behind ``Session.plan`` and ``Session.run_script``: scripts of statements."""
