"""The commands of ``qunfs bench work``, and checks that their results match those in an ordinary directory."""

import shlex
import sys
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar, Final

from qunfs.base.trees import remove_tree
from qunfs.bench.workloads.postmark import postmark_trace
from qunfs.bench.workloads.work import shell, tree
from qunfs.protocol.model.errors import LocalError


@dataclass(frozen=True, slots=True)
class Step:
    """One timed shell command, which runs in the benchmark's working directory."""

    name: str
    programs: tuple[str, ...]
    """The programs that must be installed for the command."""
    command: str
    needs: tuple[str, ...] = ()
    """Names of all steps that must run earlier, even if they are not selected for measurement."""
    before: str = ""
    """An untimed command that runs first to prepare the step."""
    result: str = ""
    """Directory whose contents are verified afterwards, in addition to the command's output."""
    cold: bool = False
    """Whether the step runs after a remount, with cold caches.  Such steps are left out of the overall mean speed."""
    removes: str = ""
    """Top-level directory that the step deletes wholly or in part, so that earlier results in it cannot be verified."""


UNTAR: Final = 'tar -xf "$SOURCE/tree.tar"'
_TREES: Final = range(1, 9)
_TOPS: Final = f"for n in {' '.join(map(str, _TREES))}; do mkdir -p {{}}/$n; done"
_UNTARS: Final = 'for top in {}/*; do tar -xf "$SOURCE/${{top#*/}}.tar" -C $top || echo failed {} done; wait'
"""A command that unpacks eight trees.  Its fields are their parent directory, and ";" (in turn) or "&" (at once)."""
_MD5SUM: Final = "find tree/lib -type f -exec md5sum {} +"
_FIND: Final = r"find tree/lib -type f -printf '%p %s %m %T@\n' -o -printf '%p %m %T@\n'"
COMMIT: Final = (
    "cd tree && git init -q && git add . && "
    "git -c user.name=qunfs -c user.email=qunfs@example.org -c maintenance.auto=false -c gc.auto=0 commit -qm tree && "
    "git rev-parse 'HEAD^{tree}'"
)
_STATUS: Final = "git -C tree status --porcelain"
_LS: Final = "ls -lR tree/lib | grep ^- | tr -s ' ' | cut -d ' ' -f 1,5,9"
_RSYNC: Final = 'rsync -a --itemize-changes "$SOURCE/tree/lib/" copy'

STEPS: Final = (
    Step("untar", ("tar",), UNTAR, result="tree/lib"),
    Step("find", ("find",), _FIND, ("untar",)),
    Step("md5sum", ("find", "md5sum"), _MD5SUM, ("untar",)),
    Step("git-commit", ("git",), COMMIT, ("untar",)),
    Step("git-clone", ("git",), 'git clone -q --no-local "$SOURCE/tree" clone', result="clone/lib"),
    Step("git-status", ("git",), _STATUS, ("untar", "git-commit")),
    Step("make", ("make",), 'make -s -j2 -f "$SOURCE/Makefile"', ("untar",), "mkdir build", "build"),
    Step("rsync", ("rsync",), _RSYNC, result="copy"),
    Step("rsync-again", ("rsync",), _RSYNC, ("rsync",)),
    Step("rm", ("rm",), "rm -rf old/tree", before=f"mkdir old && {UNTAR} -C old", result="old"),
    Step("cold-read", ("find", "md5sum"), _MD5SUM, ("untar",), cold=True),
)
NAMES: Final = tuple(step.name for step in STEPS)

_SQLITE: Final = f'{shlex.quote(sys.executable)} -I -S "$SOURCE/rows.py"'
_ROWS: Final = """import sqlite3, sys
run = sqlite3.connect("rows.db", isolation_level=None).execute
run("create table if not exists t (x)")
if sys.argv[1] == "insert":
    print(sum(run("insert into t values (?)", (n,)).rowcount for n in range({0})))
else:
    print(sum(run("select x from t where rowid = ?", (n % {0} + 1,)).fetchall()[0][0] for n in range(10 * {0})))
"""
_POSTMARK: Final = (
    'cd postmark && postmark "$SOURCE/postmark.conf" 2>&1 | '
    "grep -oE '^[[:space:]]*[0-9]+ (created|read|appended|deleted)|Error.*'"
)
POSTMARK_SIZE: Final = (1000, 3000)
"""Default numbers of files and transactions for the "postmark" step."""
ON_REQUEST: Final = (
    Step("sqlite-insert", (), f"{_SQLITE} insert"),
    Step("sqlite-select", (), f"{_SQLITE} select", ("sqlite-insert",)),
    Step("rm-all", ("rm",), "rm -rf tree && test ! -e tree", ("untar", "git-commit"), removes="tree"),
    Step("untars", ("tar",), _UNTARS.format("in-a-row", ";"), before=_TOPS.format("in-a-row"), result="in-a-row"),
    Step("untars-at-once", ("tar",), _UNTARS.format("at-once", "&"), before=_TOPS.format("at-once"), result="at-once"),
    Step("postmark", ("postmark", "grep"), _POSTMARK, before="mkdir postmark"),
    Step("cold-ls", ("ls", "grep", "tr", "cut"), _LS, ("untar",), cold=True),
    Step("cold-git-status", ("git",), _STATUS, ("untar", "git-commit"), cold=True),
    Step("cold-rm", ("rm",), "rm -rf tree/lib && test ! -e tree/lib", ("untar",), cold=True, removes="tree"),
)
"""Steps that run only if named in ``--steps``.  In the SQLite steps, each statement is its own transaction."""

FILES_PER_TARGET: Final = 8
"""Number of source files for each object file in the generated Makefile."""


def steps_for(names: Collection[str], steps: Sequence[Step] = (*STEPS, *ON_REQUEST)) -> list[Step]:
    """Return the named steps and their prerequisites, in execution order."""
    needed = {name for step in steps if step.name in names for name in (step.name, *step.needs)}
    return [step for step in steps if step.name in needed]


class CommandWorkload:
    """The selected steps, with their input files in ``source`` and their expected results.

    The constructor generates the input, and runs the steps in an ordinary directory to record the expected results.  It
    raises LocalError if that fails.
    """

    known: Sequence[Step] = (*STEPS, *ON_REQUEST)
    writes: ClassVar[bool] = True
    """Whether the steps change files, so that each step must end with a sync."""

    def __init__(
        self,
        source: Path,
        measured: Collection[str],
        entries: int,
        seed: int,
        postmark: tuple[int, int] = POSTMARK_SIZE,
    ) -> None:
        self.source = source
        self.measured = measured
        self.entries = entries
        self.seed = seed
        self.steps = steps_for(measured, self.known)
        self.postmark: dict[str, int] = {}
        """PostMark's numbers of files and transactions, or empty if the "postmark" step is not selected."""
        if "postmark" in measured:
            self.postmark = {"files": postmark[0], "transactions": postmark[1]}
            # Reject sizes at which PostMark runs out of files, which the reference run would also do.
            postmark_trace.counts(*postmark)
        shell.require(["tar", "rm", *(program for step in self.steps for program in step.programs)])
        try:
            self._make_input()
            (source / "postmark.conf").write_text("set number {}\nset transactions {}\nrun\nquit\n".format(*postmark))
            reference = source / "model"
            reference.mkdir()
            self._outputs = {}
            for step in self.steps:
                self.run(step.before, reference)
                self._outputs[step.name] = self.run(step.command, reference)
            removed = {step.removes for step in self.steps}
            left = [step for step in self.steps if step.result and step.result.partition("/")[0] not in removed]
            self._results = {step: tree.contents(reference / step.result) for step in left}
            remove_tree(reference)
        except OSError as error:
            raise LocalError(f"{source}: {error.strerror}; choose another place") from error

    @property
    def leaves_results(self) -> bool:
        """Whether there are files to check after the last step."""
        return bool(self._results)

    def _make_input(self) -> None:
        files = tree.generate(self.source / "tree", self.entries, self.seed)
        (self.source / "Makefile").write_text(_makefile(files))
        (self.source / "rows.py").write_text(_ROWS.format(self.entries))
        self.run("tar --sort=name -cf tree.tar tree", self.source)
        if {"untars", "untars-at-once"} & {*self.measured}:
            for n in _TREES:  # The trees differ, because block servers would store equal ones only once.
                tree.generate(self.source / f"{n}/tree", self.entries, self.seed + n)
                self.run(f"tar --sort=name -C {n} -cf {n}.tar tree", self.source)
                remove_tree(self.source / str(n))
        if "git-clone" in self.measured:
            self.run(f"{COMMIT} && git repack -adq --window=0", self.source)

    def run(self, command: str, top: Path) -> list[str]:
        """Run a command in ``top`` unless it is empty, and return its sorted output.  Raises LocalError on failure."""
        return shell.run(command, top, self.source) if command else []

    def check_output(self, step: Step, lines: list[str]) -> None:
        """Raise LocalError unless a step's output matches its output in an ordinary directory."""
        expected = self._outputs[step.name]
        if lines != expected:
            differing = min(set(lines) ^ set(expected), default="a repeated line")
            raise LocalError(f"the output of {step.name} differs from that in an ordinary directory: {differing}")

    def check_results(self, top: Path) -> None:
        """Raise LocalError unless the files under ``top`` match those that the steps left in an ordinary directory."""
        for step, expected in self._results.items():
            differing = [path for path, _ in tree.contents(top / step.result).items() ^ expected.items()]
            if differing:
                raise LocalError(
                    f"after {step.name}, {step.result}/{min(differing)} is not as in an ordinary directory"
                )


def _makefile(files: Sequence[str]) -> str:
    """Return a Makefile that uses cat as compiler and linker.  A real compiler's time would hide the file system's."""
    targets = {
        f"build/{first}.o": " ".join(f"tree/{file}" for file in files[first : first + FILES_PER_TARGET])
        for first in range(0, len(files), FILES_PER_TARGET)
    }
    rules = {"build/all": " ".join(targets), **targets}
    recipes = [f"{target}: {inputs}\n\tcat $^ >$@.tmp && mv $@.tmp $@\n" for target, inputs in rules.items()]
    return "".join(recipes)
