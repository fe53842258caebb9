"""The state of a session's connection."""

from enum import Enum


class ConnectionState(str, Enum):
    """The value of ``Session.connection_state``. Members compare and print as strings.

    >>> print(session.connection_state)
    online
    """

    #: The session is connected.
    ONLINE = "online"
    #: A connection attempt is in progress.
    CONNECTING = "connecting"
    #: The last attempt failed and will be retried.
    UNREACHABLE = "unreachable"
    #: The credentials are no longer valid.
    REFUSED = "refused"
    #: The session was closed.
    CLOSED = "closed"

    def __str__(self) -> str:
        return self.value
