"""The limits and timeouts of registers (named, replicated read/write values), each with its reason."""

from typing import Final

NAME_BYTES_MAX: Final = 255
"""Maximum length of a register's name, the same as for a file name."""
VALUE_BYTES_MAX: Final = 64 << 10
"""Maximum size of a value.  It is small because a read receives the value from every server of a quorum."""
QUOTA_BYTES: Final = 64 << 20
"""Maximum storage per server for the registers that one client wrote last.  They share a disk with the file system."""
ROW_OVERHEAD_BYTES: Final = 64
"""Approximate database overhead per register.  It counts against the quota, so that empty registers are not free."""

OPERATIONS_AT_ONCE: Final = 64
"""Default number of concurrent operations.  Each needs one message buffer per server.

Even at their largest, that many messages fit into a connection's send queue.
"""
OPERATIONS_AT_ONCE_MAX: Final = 1024
"""Maximum number of concurrent operations.  The client scans the timers of all of them whenever it waits."""
UNFINISHED_KEPT: Final = 4096
"""Maximum number of registers for which a client remembers the timestamp of a cancelled or refused write."""
BACKLOG_BYTES_MAX: Final = 64 << 20
"""Maximum size of the writes that a client keeps for resending.  A faulty server may never acknowledge them."""
WINDOW: Final = 32
"""Maximum number of writes in flight per server, so that a returning server does not get its whole backlog at once."""

PROBE_S: Final = 0.02
"""Time to wait for the preferred servers before the request is sent to the others too."""
RESEND_FIRST_S: Final = 0.25
RESEND_MAX_S: Final = 2.0
"""Maximum wait before a request is resent.  The wait starts at RESEND_FIRST_S and doubles."""
BOUND_SLICES: Final = 8
"""Number of intervals into which the reply timeout of the synchronous (self-timed) protocols is divided.

An interval whose timer fires late does not count, since the client may not have been reading replies.
"""
PUNCTUAL_S: Final = 0.02
"""Maximum delay of a timer for its interval to count toward a reply timeout.  One whole interval is also allowed."""
READ_TRIES: Final = 8
"""Maximum number of attempts at a read while no value is reported by enough servers.

A writer that crashed may have left the register in that state permanently.
"""
REREAD_FIRST_S: Final = 0.001
"""Pause before the second attempt at a read.  It doubles with each further attempt."""

PAGE_BYTES: Final = 64 << 10
"""Size from which a page of a listing is full.  Verifying all its signatures must not keep a replica busy for long."""
TIMEOUT_S: Final = 5.0
"""Time for which a listing or a copy waits for a server that it could do without."""
PAGE_TIMEOUT_S: Final = 0.25
"""Extension of the timeout for each page of a listing."""
PAGE_DELAY_S: Final = 0.004
"""The delay that is charged to a server for each page of a listing, however fast the page arrives.

So a server that lists without end runs out of time.  ``TIMEOUT_S`` is enough for the pages of one client's quota.
"""
LISTED_BOUND_S: Final = 30.0
"""The time bound that a listing assumes for a self-timed variant.  A register's key lacks the writer's bound."""

SIGNATURES_KEPT: Final = 4096
"""Number of verified signatures to cache.  Verifying one takes longer than a round trip on the same machine."""
