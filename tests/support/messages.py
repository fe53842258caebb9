"""Patterns for facts that only a message reports."""

#: The effect of an interrupted call is unknown (Client manual, N-3 and N-4).
MAY_HAVE_EFFECT = r"may have|effect continues"
#: The call certainly had no effect.
NO_EFFECT = r"no effect|nothing changed"
NOT_SENT = r"not sent|nothing was sent"
#: A refused settlement does not rule out an earlier one (Client manual, N-6).
MAY_BE_SETTLED = r"unless .* settled"
#: Claims that an error about an unknown outcome must not make.
CLAIMS_CERTAINTY = (
    r"command (failed|succeeded|completed)|rolled back|undone"
    r"|took no effect|nothing happened|did not happen"
)
