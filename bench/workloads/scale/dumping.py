"""Measure the time and memory of ``qunfs load`` and ``qunfs dump``.

``python -m qunfs.bench.workloads.scale.dumping --files 100000 --entries 100,100000``

A synthetic dump is loaded into a temporary cluster without fsync and then dumped again.  The two dumps must match.
``--entries`` is the number of files per directory.  The commands run as subprocesses, just as users run them.
"""

import argparse
import subprocess
from collections.abc import Callable, Iterator
from hashlib import sha256
from itertools import chain
from pathlib import Path
from random import Random
from typing import Final

from qunfs.bench.harness.cpu_usage import cpu_s, foreign, sample_cpu, wait_for
from qunfs.bench.harness.machine import warn_if_uncompiled
from qunfs.bench.harness.replicas import running_pids
from qunfs.bench.system import QUNFS
from qunfs.bench.workloads.scale.large_directory import temporary_cluster
from qunfs.cluster import Cluster
from qunfs.maintenance.dump.lines import DirectoryLine, EntryLine, Header, Line, ObjectMetadata, TrailerLine, pack_line
from qunfs.objects.codes import REPLICATED, ftype3
from qunfs.objects.ids import ROOT, new_id
from qunfs.objects.state import DIRECTORY_BYTES, Attributes

NAMES: Final = (b"directory %07d", b"a file with number %07d")
"""Name patterns of the directories and of the files in them."""
_N: Final = 6
"""Number of servers over which the object ids are spread."""
_TIME: Final = 1_700_000_000_000_000_000


Contents = Callable[[int], tuple[bytes, int]]
"""A function that maps a file's number to its root hash and size."""


def tree(files: int, entries: int, contents: Contents | None = None) -> Iterator[Line]:
    """Yield the dump lines of a synthetic tree, without header and end line.

    Without ``contents``, the files' data is marked as stored on a client's disk instead of on block servers.
    """
    rng = Random(files)  # noqa: S311 - the same tree each time
    # Below, 3 is the cookie of a directory's first entry (``FIRST_COOKIE`` in objects/state.py).
    count = -(-files // entries)
    directories = sorted({new_id(number % _N, _N, True, rng.getrandbits) for number in range(count)})
    for index, obj in enumerate(directories):
        of_these = min(entries, files - index * entries)
        yield _directory(obj, of_these)
        for number in range(of_these):
            root, size = contents(index * entries + number) if contents else (b"", number)
            item = ObjectMetadata(_attributes(ftype3.NF3REG, size, REPLICATED if contents else bytes(range(16))), root)
            file = new_id(obj % _N, _N, False, rng.getrandbits)
            yield EntryLine(obj, NAMES[1] % number, number + 3, file, ftype3.NF3REG, item)
    yield _directory(ROOT, count)
    for index, obj in enumerate(directories):
        yield EntryLine(ROOT, NAMES[0] % index, index + 3, obj, ftype3.NF3DIR, None)


def _directory(obj: int, names: int) -> DirectoryLine:
    return DirectoryLine(obj, ROOT, names + 3, ObjectMetadata(_attributes(ftype3.NF3DIR, DIRECTORY_BYTES, b"")))


def _attributes(kind: ftype3, size: int, store: bytes) -> Attributes:
    links = 2 if kind is ftype3.NF3DIR else 1
    return Attributes(kind, 0o755, links, 1000, 1000, size, (0, 0), _TIME, _TIME, _TIME, store, 0)


def write(path: Path, files: int, entries: int, contents: Contents | None = None) -> int:
    """Write the dump of a synthetic tree to ``path``, and return its number of directory entries."""
    digest = sha256()
    directories = 0
    names = 0
    with path.open("wb") as file:
        for line in chain([Header(bytes(16), "made up")], tree(files, entries, contents)):
            packed = pack_line(line)
            digest.update(packed)
            file.write(packed)
            directories += isinstance(line, DirectoryLine)
            names += isinstance(line, EntryLine)
        file.write(pack_line(TrailerLine(directories, files, names, True, digest.hexdigest())))
    return names


def run(cluster: Cluster, *words: str | Path) -> str:
    """Run a qunfs command, and return its time, CPU and memory use as Markdown table cells."""
    replicas = running_pids(cluster)
    before = sample_cpu(replicas)
    served = sum(map(cpu_s, replicas))
    running = subprocess.Popen([*QUNFS, *map(str, words)], stderr=subprocess.DEVNULL)
    processor, memory_mib = wait_for(running)
    if running.returncode:
        raise SystemExit(f"qunfs {words[0]} failed: {running.returncode}")
    after = sample_cpu(replicas)
    served = sum(map(cpu_s, replicas)) - served
    others = foreign(before, after, processor).share
    memory = f"{memory_mib:.0f} MiB"
    return f"{after.at - before.at:.0f} s | {processor:.0f} s | {served:.0f} s | {memory} | {100 * others:.0f} %"


def same(one: Path, other: Path) -> bool:
    """Return whether two dumps describe the same tree."""
    with one.open("rb") as left, other.open("rb") as right:
        # Ignore the header, which differs, and the end line, whose checksum covers the header.
        left.readline(), right.readline()
        return all(a == b or b'"end"' in a for a, b in zip(left, right, strict=True))


def main() -> None:
    """Measure load and dump for each directory size, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=100_000)
    parser.add_argument("--entries", default="100,100000", help="files per directory; several values with commas")
    parser.add_argument("-b", type=int, default=1)
    options = parser.parse_args()
    warn_if_uncompiled()
    print("| files | in a directory | | time | its processor time | replicas' | its memory | others had |")
    print("| --- | --- | --- | --- | --- | --- | --- | --- |")
    for entries in map(int, options.entries.split(",")):
        with temporary_cluster(options.b) as cluster:
            scratch = cluster.directory.parent
            write(scratch / "made up", options.files, entries)
            for name, words in (
                ("load", (scratch / "made up", cluster.directory)),
                ("dump", (cluster.directory, scratch / "dumped")),
            ):
                print(f"| {options.files} | {entries} | {name} | {run(cluster, name, *words)} |", flush=True)
            if not same(scratch / "made up", scratch / "dumped"):
                raise SystemExit("the dumped tree differs from the loaded one")


if __name__ == "__main__":
    main()
