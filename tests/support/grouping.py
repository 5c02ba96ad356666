"""The division of tests among xdist workers."""

from typing import Final

SEPARATE: Final = ("tests/system/apps/test_cpython.py", "tests/bench/commands/test_commands.py")
"""Files with slow tests that share no state, so xdist may give each test to a different worker."""


def group_of(nodeid: str) -> str:
    """Return the test's xdist group.  A group runs serially in one worker, so its tests can share a cluster."""
    file, _, test = nodeid.partition("::")
    if file in SEPARATE:
        return nodeid
    if file.startswith("tests/system/posix/"):  # All tests that run on the same file system share it.
        return next((f"posix {place}" for place in ("mount", "replicated") if f"[{place}" in test), "posix plain")
    return (
        "tests/maintenance/upkeep/" if file.startswith("tests/maintenance/upkeep/") else file
    )  # The upkeep test files share one cluster.
