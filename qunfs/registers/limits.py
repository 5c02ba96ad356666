"""Every bound of the registers in one place, each with its reason."""

from typing import Final

NAME_BYTES_MAX: Final = 255
"""As long as a file's name."""
VALUE_BYTES_MAX: Final = 64 << 10
"""A read gets the value from a whole quorum."""
QUOTA_BYTES: Final = 64 << 20
"""What a server keeps in the registers that one client wrote last: they share a disk with the file system."""
ROW_OVERHEAD_BYTES: Final = 64
"""What the database needs for a register, about; counted so that empty ones are not free."""

OPERATIONS_AT_ONCE: Final = 64
"""β is so many times n by default.  Their largest messages fit into what a connection may have waiting."""
OPERATIONS_AT_ONCE_MAX: Final = 1024
"""The client looks at all their timers whenever it waits."""
UNFINISHED_KEPT: Final = 4096
"""Registers for which a client remembers the time of a write that was cancelled or refused."""
BACKLOG_BYTES_MAX: Final = 64 << 20
"""What reliable channels keep for servers that have not acknowledged it: a faulty one never does."""
WINDOW: Final = 32
"""Writes on their way in one reliable channel, so that a server that returns is not sent its whole backlog at once."""

PROBE_S: Final = 0.02
"""How long the preferred servers may take before the others are asked too."""
RESEND_FIRST_S: Final = 0.25
RESEND_MAX_S: Final = 2.0
"""The wait before a request is sent again doubles from the first to this."""
BOUND_SLICES: Final = 8
"""The bound of a self-timed variant is counted in so many parts."""
PUNCTUAL_S: Final = 0.02
"""A timer that is no later than this, or than a part of the bound, shows that the client was listening."""
READ_TRIES: Final = 8
"""How often a read asks while no value has enough witnesses.  A writer that crashed may have left it so for good."""
REREAD_FIRST_S: Final = 0.001
"""The pause before the second try; it doubles."""

SIGNATURES_KEPT: Final = 4096
"""Signatures that are remembered as good: checking one takes longer than a round trip on one machine."""
