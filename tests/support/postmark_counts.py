"""What PostMark itself counts in a plain directory."""

from pathlib import Path

from qunfs.bench.jobs.postmark_program import Counts, run

STANDARD_COUNTS = Counts(created=14928, read=10018, appended=9954, deleted=14928)
"""The counts that a run with 5000 files and 20000 transactions must report."""


def expected_counts(scratch: Path, files: int, transactions: int) -> Counts:
    """Return the correct counts for a run of this size, by running PostMark in ``scratch``."""
    (plain := scratch / "plain").mkdir()
    counts = run(plain, scratch, files, transactions).counts
    plain.rmdir()
    return counts
