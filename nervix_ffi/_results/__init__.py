"""The outcomes, events and other records that calls return."""
