"""Which tests run when.  Each tier includes those before it.

``pytest --durations=30`` tells what a tier spends its time on.
"""

from enum import IntEnum
from typing import Final


class Tier(IntEnum):
    QUICK = 0
    """Five minutes on two cores: every part, a real mount among them, and no virtual machine."""
    FULL = 1
    """Twenty minutes with the set-up: what CI runs."""
    LONG = 2
    """Everything."""


QUICK, FULL, LONG = Tier

TIERS: Final = {
    "apps": LONG,
    "apps/test_programs.py": QUICK,
    "bench/test_liars_found_out.py": LONG,
    "cli/bench": LONG,
    "cli/bench/test_bench_commands.py::test_counter_prints_one_document": QUICK,
    "cli/test_members.py": FULL,
    "deploy/test_operations_page.py": LONG,
    "faults/test_running.py": LONG,
    "fsck/test_cluster.py": FULL,
    "mutants/test_mutants.py::test_killed": FULL,
    "nfsd/test_linux_client.py": LONG,
    "nfsd/test_linux_posix.py": LONG,
    "simulation/test_simulation.py::test_liveness": FULL,
    "simulation/test_simulation.py::test_safety": LONG,
    "test_native.py::test_a_seed_has_the_same_trace_with_and_without": FULL,
    "test_native.py::test_compiled_code_passes_the_tests": LONG,
}
"""By folder, file, test or case.  The longest entry that fits counts, and a test without one is quick."""


def entry_of(nodeid: str) -> str | None:
    """The entry of :data:`TIERS` that decides about a test."""
    case = nodeid.removeprefix("tests/")
    test = case.partition("[")[0]
    folders = test.partition("::")[0].split("/")
    places = ["/".join(folders[:depth]) for depth in range(len(folders), 0, -1)]
    return next((entry for entry in (case, test, *places) if entry in TIERS), None)


def tier_of(nodeid: str) -> Tier:
    entry = entry_of(nodeid)
    return QUICK if entry is None else TIERS[entry]
