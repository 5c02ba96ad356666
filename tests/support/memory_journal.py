"""A mount's journal in memory, whose writes can be made to fail."""

from collections.abc import Callable, Sequence


class MemoryJournal:
    """``fails`` is asked before each write, with the records that are to be written."""

    def __init__(self, fails: Callable[[Sequence[bytes]], bool] = lambda _: False) -> None:
        self.records: list[bytes] = []
        self.fails = fails
        self.on_record: Callable[[bytes], None] = lambda _: None
        """Gets the last record of each write."""
        self.is_given_up = False
        """Whether it was emptied and has taken nothing since."""

    def append(self, record: bytes) -> bool:
        if self.fails([record]):
            return False
        self.records.append(record)
        self.on_record(record)
        return True

    def rewrite(self, records: Sequence[bytes]) -> bool:
        if self.fails(records):
            return False
        self.records = list(records)
        self.is_given_up = not records
        if records:
            self.on_record(records[-1])
        return True
