"""Run the selected parts of ``qunfs bench contents``, the benchmark of file data storage, for several rounds."""

import contextlib
import shutil
from collections.abc import Collection
from functools import partial
from pathlib import Path
from typing import Final

from qunfs.bench.harness.result_format import Figures
from qunfs.bench.harness.rounds import blamed_on, in_rounds
from qunfs.bench.harness.runs import OnProgress
from qunfs.bench.system import default_place, temporary_directory
from qunfs.bench.workloads.contents import large_file, small_files, space_usage, write_load
from qunfs.bench.workloads.contents.files import MIB
from qunfs.bench.workloads.contents.round_context import ContentsPlan, RoundContext
from qunfs.protocol.model.errors import LocalError

PARTS: Final = {
    "against": small_files.against,
    "postmark": small_files.postmark,
    "write": large_file.write,
    "read": large_file.read,
    "cached": large_file.cached,
    "latency": write_load.latency,
    "room": space_usage.room,
    "memory": write_load.memory,
}
_SPARE_MIB: Final = 512
"""Extra disk space to allow for the replicas' data and for the block servers' free-space reserve."""
_SMALL_FILES_PER_MIB: Final = 100
_SMALL_WRITES_PER_MIB: Final = 20


def require_space(plan: ContentsPlan, parts: Collection[str], place: Path | None) -> str:
    """Check that the selected benchmarks fit on the disk, and return a message with the space needed and available.

    Raises LocalError if there is not enough free space.
    """
    # The disk space that each part takes, as a multiple of the size of the large file.
    copies = {"write": 2 * plan.copies, "read": plan.copies + 2, "cached": plan.copies + 2, "latency": plan.copies}
    in_round = plan.file_mib * sum(copies.get(part, 0) for part in parts)
    in_round += plan.copies * (plan.files + plan.transactions) // _SMALL_FILES_PER_MIB
    if "room" in parts:
        in_round += plan.copies * (plan.file_mib + plan.transactions // _SMALL_WRITES_PER_MIB)
    stream = plan.copies * plan.stream_mib if "memory" in parts else 0
    needed = (1.02 * max(in_round, stream) + _SPARE_MIB) * MIB  # The 2 % are for block headers.
    place = place or default_place()
    try:
        free = shutil.disk_usage(place).free
    except OSError as error:
        raise LocalError(f"{place}: {error.strerror}; choose another place") from error
    message = f"the benchmark takes up to {needed / 1e9:.1f} GB in {place}, where {free / 1e9:.1f} GB are free"
    if needed > free:
        raise LocalError(f"{message}: lower --stream-mib or --file-mib, or choose another place with --in")
    return message


def measure(
    plan: ContentsPlan, parts: Collection[str], repeat: int, place: Path | None, step: OnProgress, progress: OnProgress
) -> list[Figures]:
    """Run the benchmarks named in ``parts``, and return result records in pairs: a measurement, then its baseline.

    The "memory" part runs only once, on a mount that has done no other work.
    """

    def turn(names: list[str], number: int) -> list[Figures]:
        with temporary_directory(place) as directory, contextlib.ExitStack() as stack:
            context = RoundContext(
                plan, number, directory, stack, lambda text: step(f"round {number}: {text}"), progress
            )
            records: list[Figures] = []
            for name in names:
                with blamed_on(name):
                    records += PARTS[name](context)
            return records

    repeated = [name for name in PARTS if name in parts and name != "memory"]
    records = []
    if repeated:
        records += in_rounds(repeat, [("contents", partial(turn, repeated))], step)
    if "memory" in parts:
        records += in_rounds(1, [("contents", partial(turn, ["memory"]))], step)
    return records
