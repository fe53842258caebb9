"""Failed attempts per delivery, which the protocol does not count."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable


class AttemptCounter:
    """Counts failures by key. Beyond ``capacity`` it forgets the key that failed longest ago.

    It needs no lock, because a delivery has only one current attempt.
    """

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._counts: OrderedDict[Hashable, int] = OrderedDict()

    def __len__(self) -> int:
        return len(self._counts)

    def add(self, key: Hashable) -> int:
        """Count a failure and return the key's total."""
        count = self._counts[key] = self._counts.pop(key, 0) + 1
        if len(self._counts) > self._capacity:
            self._counts.popitem(last=False)
        return count

    def discard(self, key: Hashable) -> None:
        self._counts.pop(key, None)


#: Shared by all consumers of the process, because any of them may get the redelivery.
FAILED_ATTEMPTS = AttemptCounter(10_000)
