"""The location of the C headers."""

from pathlib import Path


def get_include() -> str:
    """Return the directory that contains ``nervix_client.h`` and ``nervix_client_ext.h``.

    Pass it to a C or C++ compiler with ``-I``, and link against ``library().path``.
    """
    package = Path(__file__).resolve().parent
    installed = package / "include"
    # An editable install uses the headers of the source tree.
    return str(installed if installed.is_dir() else package.parent / "include")
