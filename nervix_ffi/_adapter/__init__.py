"""Everything that differs when another library owns the sessions.

The rest of the package calls ``lib`` as if it were the bundled library. Importing this package
routes each function of ``lib`` to one of four places:

* batches, and extensions that need no session: the bundled library;
* the other ``nx_`` functions: the selected library;
* the functions in ``routing.REPLACEMENTS``: the modules of this package;
* the remaining extensions: UnsupportedError.

Where the binding has a class or a function for an extension, this package implements that
instead: ``connect.py``, ``ledger.py`` and ``subscriptions.py``.

A function that does not run in the selected library raises its error instead of returning it, so
no pointer ever reaches a library that did not create it.
"""

# Importing a module registers its replacements.
from nervix_ffi._adapter import batches, calls, clocks, routing, sessions  # noqa: F401

routing.install()
