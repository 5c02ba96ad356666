"""The tunable parameters of the PBFT baseline."""

from dataclasses import dataclass
from typing import Final

PRIMARY: Final = 0
"""Index of the primary replica.  There is no view change, so it is always the primary of view 0."""
VIEW: Final = 0


@dataclass(frozen=True, slots=True)
class Tuning:
    """PBFT parameters that all replicas and clients of a run share.  The defaults are the fastest settings found."""

    window: int = 2
    """Maximum number of batches that the primary has ordered but not yet executed."""

    batch_entries_max: int = 64
    """Maximum number of client requests (bundles of operations) in a batch."""

    batch_bytes_max: int = 256 * 1024
    """Maximum total size of the client requests in a batch.  A single larger request gets a batch of its own."""

    checkpoint_every: int = 128
    """Number of batches between checkpoints, as in the PBFT papers."""

    log_batches_max: int = 256
    """Number of sequence numbers that the log spans.  It is twice the checkpoint interval, as in the PBFT papers."""

    bundle_operations_max: int = 1024
    """Maximum number of a client's operations in one request.  With 1, each is sent alone, as in the PBFT papers."""

    inline_bytes_max: int = 4096
    """Maximum size of a client request that is sent inside the PRE-PREPARE.  The PBFT papers use 255 bytes.

    The client sends larger requests to all replicas, and the primary orders only their digests.
    """

    whole_result_bytes_max: int = 32
    """Maximum average size of a request's results for which every replica replies in full, as in the PBFT papers.

    For larger results, only one replica does, and the others send a digest.
    """

    commit_delay_s: float = 0.02
    """Maximum time that a COMMIT waits to be piggybacked on another message.  0 sends it at once, as in OSDI 1999."""


DEFAULT_TUNING: Final = Tuning()


def replicas_for(faults: int) -> int:
    """Return the number of replicas that PBFT needs to tolerate ``faults`` Byzantine ones."""
    return 3 * faults + 1
