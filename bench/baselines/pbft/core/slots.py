"""The PBFT message log: the agreement state of each batch between the low and high water marks (sequence numbers)."""

from collections.abc import Iterator
from typing import Final

from qunfs.bench.baselines.pbft.core.macs import Tags
from qunfs.bench.baselines.pbft.core.messages import Entry


class Slot:
    """The log entry for one sequence number: its batch and the votes received for it."""

    __slots__ = (
        "batch",
        "commits",
        "committed",
        "digest",
        "early_commits",
        "early_prepares",
        "entries",
        "macs",
        "missing",
        "prepared",
        "prepares",
        "sequence",
        "tags",
        "tags_to_be",
    )

    def __init__(self, sequence: int) -> None:
        self.sequence: Final = sequence
        self.tags: Tags | None = None
        """The MACs for votes on this batch.  None until all its client requests arrive; votes count only then."""
        self.tags_to_be: Tags | None = None
        """The same MACs, set as soon as the PRE-PREPARE is known.  Accepting the batch copies them to ``tags``."""
        self.digest = b""
        self.batch = b""
        """The batch in its wire format."""
        self.entries: list[Entry] = []
        """The batch's client requests.  Each includes its operations once ``tags`` is set."""
        self.macs: tuple[tuple[bytes, ...], ...] = ()
        """The clients' MACs, by replica and entry.  Only the primary stores them, to retransmit the PRE-PREPARE."""
        self.missing: set[bytes] = set()
        """Digests of the batch's requests that have not yet arrived from their clients."""
        self.prepares = 0
        """Bitmap of the backups that have sent a valid PREPARE."""
        self.commits = 0
        self.early_prepares: dict[int, bytes] = {}
        """Unverified MACs of PREPAREs that arrived before the batch was accepted, by sender."""
        self.early_commits: dict[int, bytes] = {}
        self.prepared = False
        self.committed = False


class Log:
    """The log slots between the water marks, plus those of the previous checkpoint interval.

    Keeping the previous interval lets a replica that has lost messages catch up by retransmission, without a state
    transfer, if it is no further behind than that.
    """

    def __init__(self, start: int, batches_max: int) -> None:
        self.low = start
        """The low water mark: the sequence number of the latest stable checkpoint."""
        self._kept_from = start
        self._batches_max = batches_max
        self._slots: dict[int, Slot] = {}

    @property
    def high(self) -> int:
        """The high water mark: the highest sequence number that the log accepts."""
        return self.low + self._batches_max

    def find(self, sequence: int) -> Slot | None:
        """Return the slot for a sequence number if it exists, or else None."""
        return self._slots.get(sequence)

    def slot(self, sequence: int) -> Slot | None:
        """Return the slot for a sequence number, creating it if needed.  Return None if it is out of range."""
        slot = self._slots.get(sequence)
        if slot is None and self.low < sequence <= self.low + self._batches_max:
            slot = self._slots[sequence] = Slot(sequence)
        return slot

    def above(self, sequence: int, count_max: int) -> Iterator[Slot]:
        """Yield the existing slots among the ``count_max`` sequence numbers after ``sequence``, in order."""
        for number in range(max(sequence, self._kept_from) + 1, min(sequence + count_max, self.high) + 1):
            slot = self._slots.get(number)
            if slot is not None:
                yield slot

    def stabilise(self, sequence: int) -> list[Slot]:
        """Raise the low water mark to a stable checkpoint.  Remove and return the slots up to the previous mark."""
        first = self._kept_from + 1
        last = self.low
        self._kept_from = self.low
        self.low = sequence
        return [self._slots.pop(number) for number in range(first, last + 1) if number in self._slots]

    def __len__(self) -> int:
        return len(self._slots)
