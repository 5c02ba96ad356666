"""The input of the steps, and the results that they have in an ordinary directory."""

from collections.abc import Collection, Sequence
from pathlib import Path
from random import Random
from typing import Final

from qunfs.base.trees import remove_tree
from qunfs.bench.jobs.work import shell, tree
from qunfs.bench.jobs.work.steps import COMMIT, TREES, Step
from qunfs.protocol.model.errors import LocalError

_FILES_PER_TARGET: Final = 8
"""Number of source files for each object file in the generated Makefile."""
_HEADERS: Final = 20
_FILL: Final = (
    "fio --name=fill --rw=write --bs=1M --refill_buffers --verify_interval=4k --do_verify=0 --verify_state_save=0"
)
_ROWS: Final = """import sqlite3, sys
run = sqlite3.connect("rows.db", isolation_level=None).execute
run("create table if not exists t (x)")
if sys.argv[1] == "insert":
    print(sum(run("insert into t values (?)", (n,)).rowcount for n in range({0})))
else:
    print(sum(run("select x from t where rowid = ?", (n % {0} + 1,)).fetchall()[0][0] for n in range(10 * {0})))
"""


class Reference:
    """Some steps with their input in ``source``.  All methods raise LocalError or OSError."""

    def __init__(self, source: Path, steps: Sequence[Step], writing: str, below: str) -> None:
        """Run the shell command ``writing`` in a new directory, and record the results of the steps ``below`` it."""
        self.source = source
        model = source / "model"
        (top := model / below).mkdir(parents=True)
        self.run(writing, model)
        self._outputs = {}
        for step in steps:
            self.run(step.before, top)
            self._outputs[step] = self.run(step.command, top)
        self._checks = {step: self.run(step.check, top) for step in steps if step.check}
        removed = {step.removes for step in steps}
        left = [step for step in steps if step.result and step.result.partition("/")[0] not in removed]
        self._results = {step: tree.contents(top / step.result) for step in left}
        remove_tree(model)

    @property
    def leaves_results(self) -> bool:
        """Whether there are files to check after the last step."""
        return bool(self._results or self._checks)

    def run(self, command: str, top: Path) -> list[str]:
        """Run a command in ``top`` unless it is empty, and return its sorted output."""
        return shell.run(command, top, self.source) if command else []

    def check_output(self, step: Step, lines: list[str]) -> None:
        """Raise LocalError unless a step has printed what it prints in an ordinary directory."""
        _compare(step, lines, self._outputs[step])

    def check_results(self, top: Path) -> None:
        """Raise LocalError unless the files under ``top`` match those that the steps left in an ordinary directory."""
        for step, lines in self._checks.items():
            _compare(step, self.run(step.check, top), lines)
        for step, expected in self._results.items():
            if differing := [path for path, _ in tree.contents(top / step.result).items() ^ expected.items()]:
                path = Path(step.result, min(differing))
                raise LocalError(f"after {step.name}, {path} is not as in an ordinary directory")


def _compare(step: Step, lines: list[str], expected: list[str]) -> None:
    if lines != expected:
        differing = min(set(lines) ^ set(expected), default="a repeated line")
        raise LocalError(f"the output of {step.name} differs from that in an ordinary directory: {differing}")


def make_trees(source: Path, names: Collection[str], entries: int, seed: int) -> None:
    """Make the input of those named steps that work on the tree."""

    def packed(top: Path, name: object, seed: int) -> list[str]:
        files = tree.generate(top / "tree", entries, seed)
        shell.run(f'tar --sort=name -cf "$SOURCE/{name}.tar" tree', top, source)
        return files

    files = packed(source, "tree", seed)
    (source / "Makefile").write_text(_makefile(files))
    (source / "rows.py").write_text(_ROWS.format(entries))
    Random(seed).shuffle(files)  # noqa: S311 - it must be repeatable
    (source / "order").write_text("".join(f"tree/{file}\n" for file in files))
    if {"untars", "untars-at-once"} & {*names}:
        for n in TREES:  # The trees differ, because block servers would store equal ones only once.
            packed(source / str(n), n, seed + n)
            remove_tree(source / str(n))
    if "git-clone" in names:
        shell.run(f"{COMMIT} && git repack -adq --window=0", source, source)


def _makefile(files: Sequence[str]) -> str:
    """Return a Makefile that uses cat as compiler and linker.  A real compiler's time would hide the file system's."""
    targets = {
        f"build/{first}.o": " ".join(f"tree/{file}" for file in files[first : first + _FILES_PER_TARGET])
        for first in range(0, len(files), _FILES_PER_TARGET)
    }
    rules = {"build/all": " ".join(targets), **targets}
    return "".join(f"{target}: {inputs}\n\tcat $^ >$@.tmp && mv $@.tmp $@\n" for target, inputs in rules.items())


def make_everyday_input(top: Path, steps: Sequence[Step], mib: int, seed: int) -> None:
    """Give each everyday step that has input a file or directory of its name in the new directory ``top``."""
    rng = Random(seed)  # noqa: S311 - it must be repeatable
    counts = {step.name: step.operations for step in steps}
    files = {f"ls-l/{n}": b"" for n in range(counts.get("ls-l", 0))}
    files |= {f"parallel-read/{n}": rng.randbytes(110_000) for n in range(counts.get("parallel-read", 0))}
    if count := counts.get("make-j4"):
        includes = "#include <stdio.h>\n" + "".join(f"#include <{n}.h>\n" for n in range(_HEADERS))
        files |= {f"make-j4/{n}.c": f"{includes}int f{n}(void) {{ return 0; }}\n".encode() for n in range(count)}
        files |= {f"make-j4/include{n % 4}/{n}.h": b"int f%d(void);\n" % n for n in range(_HEADERS)}
        files["make-j4/Makefile"] = b"VPATH = ../../make-j4\nCFLAGS = $(foreach n,0 1 2 3,-I$(VPATH)/include$n)\n"
    top.mkdir(parents=True)
    for name, data in files.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_bytes(data)
    # The file to be written starts without checksums, so that a lost write fails the check.
    for name, verify in (("random-write", "0"), ("direct-read", "crc32c")):
        if name in counts:
            shell.run(f"{_FILL} --filename={name} --size={mib}M --verify={verify}", top, top)
