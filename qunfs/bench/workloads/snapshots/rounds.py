"""The steps on one cluster: a tree is loaded, and snapshots are taken of it, alone and beside PostMark."""

import os
import subprocess
import sys
import time
from collections.abc import Callable
from statistics import median
from typing import Final

import trio

from qunfs.bench.harness.document import FOREIGN_MAX, Figures, record, significant
from qunfs.bench.harness.processor import foreign, moment
from qunfs.bench.harness.replicas import configuration, running_pids
from qunfs.bench.harness.runs import Tell
from qunfs.bench.system import System, mount
from qunfs.bench.workloads.postmark import postmark, postmark_trace
from qunfs.bench.workloads.postmark.mounted import check
from qunfs.bench.workloads.scale import dumping
from qunfs.block_server.supervisor import block_pid
from qunfs.blocks import placing
from qunfs.blocks.client import BlockClient
from qunfs.blocks.messages import NAMES_MAX
from qunfs.blocks.names import name_of
from qunfs.blocks.sealing import Seal
from qunfs.protocol.model.errors import LocalError

_ENTRIES: Final = 100
_POSTMARK: Final = (300, 900)
"""One PostMark has so many files and transactions.  It is repeated for as long as a snapshot takes."""


class Rounds:
    """The system has replicated contents and no files.  Methods raise LocalError."""

    def __init__(self, system: System, step: Tell) -> None:
        self._system, self._step = system, step

    def measure(self, files: int, repeat: int, with_postmark: bool) -> Figures:
        """Return the record.  Its figures are medians of the rounds, but the first snapshot is taken once."""
        self._fill(files)
        first = self._take("the first snapshot")
        runs = [self._take(f"snapshot {number + 1} of {repeat}, nothing changed") for number in range(repeat)]
        again = {name: median(run[name] for run in runs) for name in first}
        figures = {
            "first: seconds": first["seconds"],
            "first: taker's processor for a file, ms": first["processor_s"] * 1000 / files,
            "first: stored, one copy, kB": first["stored_bytes"] / 1000,
            "unchanged: seconds": again["seconds"],
            "unchanged: taker's processor for a file, ms": again["processor_s"] * 1000 / files,
            "unchanged: stored, one copy, kB": again["stored_bytes"] / 1000,
            "taker's memory, MiB": max(run["memory_mib"] for run in (first, *runs)),
        }
        if with_postmark:
            self._system.mountpoint.mkdir(exist_ok=True)
            mount(self._system, client="client-2")
            figures["PostMark meanwhile, against alone"] = median(self._share(n + 1, repeat) for n in range(repeat))
        made = configuration(self._system, "snapshot", operation="snapshot", clients=1, processes=1)
        rows = [{"what": what, "figure": significant(figure)} for what, figure in figures.items()]
        return record(made, runs, size=files, files=files, snapshot=rows)

    def _fill(self, files: int) -> None:
        """Load a tree whose files have one small block each."""
        self._step(f"loading {files:,} files")
        cluster, path = self._system.cluster, self._system.scratch / "tree.dump"
        seal = Seal(cluster.contents_key())

        def block(number: int) -> bytes:
            return seal.seal(b"%020d." % number)

        async def put() -> None:
            async with (blocks := BlockClient(cluster)).running():
                for start in range(0, files, NAMES_MAX):
                    await blocks.put({name_of(b): b for b in map(block, range(start, min(files, start + NAMES_MAX)))})

        dumping.write(path, files, _ENTRIES, lambda number: (b"\0" + name_of(block(number)), 21))
        if subprocess.run(self._command("load", str(path)), capture_output=True, check=False).returncode:
            raise LocalError("the tree could not be loaded; see whether memory or disk ran out")
        trio.run(put)

    def _take(self, what: str) -> dict[str, float]:
        self._step(what)
        cluster = self._system.cluster
        servers = [*running_pids(cluster), *filter(None, (block_pid(cluster, one) for one in range(cluster.n)))]
        before, began, taker = self._stored(), moment(servers), self._start()
        _, status, usage = os.wait4(taker.pid, 0)
        ended, taker.returncode = moment(servers), os.waitstatus_to_exitcode(status)
        others = foreign(began, ended, usage.ru_utime + usage.ru_stime).share
        self._check(taker)
        return {
            "seconds": ended.at - began.at,
            "foreign_cpu": others,
            "disturbed": others > FOREIGN_MAX,
            "processor_s": usage.ru_utime + usage.ru_stime,
            "memory_mib": usage.ru_maxrss / 1024,
            "stored_bytes": (self._stored() - before) / placing.copies(self._system.cluster.quorums),
        }

    def _share(self, number: int, repeat: int) -> float:
        """Return PostMark's speed while a snapshot is taken, against that of some runs before and after."""
        self._step(f"PostMark {number} of {repeat}")
        alone, taker = self._postmarks(lambda runs: runs < 2), self._start()
        beside = self._postmarks(lambda runs: not runs or taker.poll() is None)
        taker.wait()
        self._check(taker)
        alone += self._postmarks(lambda runs: runs < 2)
        return (sum(alone) / len(alone)) / (sum(beside) / len(beside))

    def _postmarks(self, goes_on: Callable[[int], bool]) -> list[float]:
        """Return the seconds of each run."""
        directory, seconds = self._system.mountpoint / "postmark", list[float]()
        directory.mkdir(exist_ok=True)
        while goes_on(len(seconds)):
            began = time.monotonic()
            result = postmark.run(directory, self._system.scratch, *_POSTMARK, lambda _: None)
            seconds.append(time.monotonic() - began)
            check(result, postmark_trace.counts(*_POSTMARK))
        return seconds

    def _command(self, *words: str) -> list[str]:
        return [sys.executable, "-m", "qunfs.cli.main", *words, str(self._system.cluster.directory)]

    def _start(self) -> subprocess.Popen[bytes]:
        with (self._system.scratch / "taker.log").open("wb") as log:
            return subprocess.Popen(self._command("snapshot", "take"), stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def _check(self, taker: subprocess.Popen[bytes]) -> None:
        if taker.returncode:
            said = (self._system.scratch / "taker.log").read_text().splitlines()[-3:]
            raise LocalError(f"qunfs snapshot take ended with {taker.returncode}: {'; '.join(said)}")

    def _stored(self) -> int:
        async def ask() -> int:
            async with (blocks := BlockClient(self._system.cluster)).running():
                return sum([(await blocks.usage(server)).bytes for server in range(self._system.cluster.n)])

        return trio.run(ask)
