"""All limits of the network layer, each with its reason.  Limits on a frame's content are in protocol.model.limits."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class NetworkLimits:
    """Limits on one process's connections.  They may differ between processes."""

    receive_bytes: int = 64 * 1024
    """Buffer size of one recv(2).  Larger buffers cause page faults on every small message."""

    receive_bytes_per_wakeup_max: int = 1024 * 1024
    """Bytes read from one peer per event loop iteration, over all its connections.  The rest waits in its sockets."""

    frames_per_wakeup: int = 1024
    """Frames read from one peer per wake-up.  Small frames cost far more time and memory than their size suggests."""

    output_batch_bytes: int = 1024 * 1024
    """Queued output above which a connection is flushed at once, instead of at the end of the wake-up."""

    output_bytes_max: int = 64 * 1024 * 1024
    """Maximum unsent output for one peer.  A connection whose peer reads too slowly to stay below it is closed.

    It is divided among the peer's connections, but each may queue two frames while the total stays within it.  Small
    backlogs are always allowed, and may add as much again.
    """

    handshake_seconds_max: float = 10.0
    """Timeout for connecting, the TLS handshake and the greeting together.  An honest peer needs milliseconds."""

    handshakes_inbound_max: int = 256
    """Maximum pending inbound handshakes.

    Above it the oldest is dropped, preferably one on the same transport, so a flood cannot lock others out.
    """

    connections_per_peer_max: int = 1024
    """Maximum connections per peer.  A mount needs up to two.  Dead ones close in seconds.

    A peer also gets no more than a quarter of the process's descriptors.
    """

    accepts_per_wakeup_max: int = 8
    """Maximum connections accepted from a listener per wake-up.  Each costs about 0.1 ms."""

    input_bytes_max: int = 64 * 1024 * 1024
    """Maximum buffered bytes of incomplete frames for one peer.  The connection that exceeds it is closed."""

    handshake_steps_per_wakeup: int = 4
    """Maximum inbound handshake steps per event loop iteration.

    A step costs up to 0.5 ms, so all unauthenticated peers together get no more time than one connected peer.
    """

    connections_read_per_wakeup: int = 64
    """Maximum connections of one peer that are read per wake-up.  Each may bring a whole TLS record of tiny frames."""


DEFAULT_NETWORK_LIMITS = NetworkLimits()
