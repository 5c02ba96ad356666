"""What a driver needs from the protocol client that it runs.

The clients of the replicas, of registers and of block servers all have this interface.  Each also has its own methods
that submit an operation and return a *ticket*, the number by which its completion is recognised.
"""

from typing import Protocol

from qunfs.protocol.client.state_machine import Output


class ClientStateMachine(Protocol):
    """The interface of a protocol client's state machine, which does no I/O."""

    wall_ns: int
    """The wall-clock time, which the driver sets because the state machine reads no clock."""

    def take_output(self) -> Output:
        """Return and clear the payloads to send and the completed operations."""

    def cancel(self, ticket: int, now: float, /) -> None:
        """Cancel an operation that no task is waiting for any longer."""

    def connected(self, server: int, now: float, /) -> None:
        """Handle a new connection to a server."""

    def disconnected(self, server: int, now: float, /) -> None:
        """Handle the loss of the connection to a server."""

    def receive(self, server: int, payload: bytes, now: float, /) -> None:
        """Handle a message from a server.  Raises MalformedMessage."""

    def tick(self, now: float, /) -> None:
        """Run the timers that are due."""

    def next_tick(self) -> float | None:
        """Return the time at which :meth:`tick` must next be called, or None."""

    def overdue(self, since: float, /) -> list[float]:
        """Return the start times of the unfinished operations that began at or before ``since``."""
