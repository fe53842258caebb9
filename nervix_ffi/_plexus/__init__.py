"""Statement text: lexing, splitting, parameter binding and redaction."""
