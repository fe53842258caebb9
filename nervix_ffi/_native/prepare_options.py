"""Build the native options of a command."""

from __future__ import annotations

from typing import TYPE_CHECKING

from nervix_ffi._native.lexer import fold_name
from nervix_ffi._native.library import lib
from nervix_ffi._native.marshal import NULL, check, encode
from nervix_ffi._native.owner import adopt

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData
    from nervix_ffi._results.outcome import PreviewId


def prepare_options(
    domain: str | None,
    transaction: str | None,
    reference: str | None,
    position: int | None,
    preview: PreviewId | None,
) -> CData:
    """Return an nxx_prepare_options, or NULL if every option is None."""
    if (domain, transaction, reference, position, preview) == (None,) * 5:
        return NULL
    options = adopt(lib.nxx_prepare_options_new(), lib.nxx_prepare_options_free)
    if domain is not None:
        data = encode(fold_name(domain, "domain"), "the domain")
        check(lib.nxx_prepare_options_domain(options, data, len(data)))
    if transaction is not None:
        data = encode(transaction, "the transaction")
        check(lib.nxx_prepare_options_transaction(options, data, len(data)))
    if reference is not None:
        data = encode(reference, "the reference")
        check(lib.nxx_prepare_options_reference(options, data, len(data)))
    if position is not None:
        check(lib.nxx_prepare_options_position(options, position))
    if preview is not None:
        data = encode(preview.transaction, "the transaction")
        check(
            lib.nxx_prepare_options_preview(
                options, data, len(data), preview.position, preview.digest, len(preview.digest)
            )
        )
    return options
