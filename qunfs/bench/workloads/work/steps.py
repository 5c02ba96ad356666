"""What is run, and what must come of it: the same as in an ordinary directory."""

import shlex
import shutil
import sys
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar, Final

from qunfs.bench.workloads.postmark import postmark_trace
from qunfs.bench.workloads.work import shell, tree
from qunfs.protocol.model.errors import LocalError


@dataclass(frozen=True, slots=True)
class Step:
    """A command line, run in the top directory."""

    name: str
    programs: tuple[str, ...]
    command: str
    needs: tuple[str, ...] = ()
    """All steps that must have run before, measured or not."""
    before: str = ""
    """A command that prepares it and is not measured."""
    result: str = ""
    """The directory whose contents show that it worked, besides what it prints."""
    cold: bool = False
    """Whether it runs after a remount, and so stays out of the mean."""
    removes: str = ""
    """The directory that it takes away, with the results of earlier steps in it."""


UNTAR: Final = 'tar -xf "$SOURCE/tree.tar"'
_TOPS: Final = "for n in 1 2 3 4 5 6 7 8; do mkdir -p {}/$n; done"
_UNTARS: Final = f"for top in {{}}/*; do {UNTAR} -C $top || echo failed {{}} done; wait"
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
"""Files and transactions."""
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
"""Each statement of SQLite is a transaction."""

FILES_PER_TARGET: Final = 8


def steps_for(names: Collection[str], steps: Sequence[Step] = (*STEPS, *ON_REQUEST)) -> list[Step]:
    """These steps and those that they need, in the order in which they run."""
    needed = {name for step in steps if step.name in names for name in (step.name, *step.needs)}
    return [step for step in steps if step.name in needed]


class Job:
    """The steps' input in ``source``, and their results in an ordinary directory.  Making one raises LocalError."""

    known: ClassVar[Sequence[Step]] = (*STEPS, *ON_REQUEST)
    writes: ClassVar[bool] = True
    """Whether a step must wait for its changes to be synced."""

    def __init__(
        self,
        source: Path,
        measured: Collection[str],
        entries: int,
        seed: int,
        postmark: tuple[int, int] = POSTMARK_SIZE,
    ) -> None:
        self.source, self.measured, self.entries, self.seed = source, measured, entries, seed
        self.steps = steps_for(measured, self.known)
        self.postmark = {"files": postmark[0], "transactions": postmark[1]} if "postmark" in measured else {}
        """Its size, if it runs."""
        if self.postmark:
            postmark_trace.counts(*postmark)  # refuses a size at which the model would end early too
        shell.require(["tar", "rm", *(program for step in self.steps for program in step.programs)])
        try:
            self._make_input()
            (source / "postmark.conf").write_text("set number {}\nset transactions {}\nrun\nquit\n".format(*postmark))
            model = source / "model"
            model.mkdir()
            self._outputs = {}
            for step in self.steps:
                self.run(step.before, model)
                self._outputs[step.name] = self.run(step.command, model)
            removed = {step.removes for step in self.steps}
            left = [step for step in self.steps if step.result and step.result.partition("/")[0] not in removed]
            self._results = {step: tree.contents(model / step.result) for step in left}
            shutil.rmtree(model)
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
        if "git-clone" in self.measured:
            self.run(f"{COMMIT} && git repack -adq --window=0", self.source)

    def run(self, command: str, top: Path) -> list[str]:
        """What a command prints, if there is one.  Raises LocalError when it fails."""
        return shell.run(command, top, self.source) if command else []

    def check_output(self, step: Step, lines: list[str]) -> None:
        """Raises LocalError unless a step printed what it must."""
        expected = self._outputs[step.name]
        if lines != expected:
            odd = min(set(lines) ^ set(expected), default="a repeated line")
            raise LocalError(f"the output of {step.name} differs from that in an ordinary directory: {odd}")

    def check_results(self, top: Path) -> None:
        """Raises LocalError unless the steps left what they must."""
        for step, expected in self._results.items():
            odd = [path for path, _ in tree.contents(top / step.result).items() ^ expected.items()]
            if odd:
                raise LocalError(f"after {step.name}, {step.result}/{min(odd)} is not as in an ordinary directory")


def _makefile(files: Sequence[str]) -> str:
    """A build with cat for a compiler and linker: a real compiler's time would hide the file system's."""
    targets = {
        f"build/{first}.o": " ".join(f"tree/{file}" for file in files[first : first + FILES_PER_TARGET])
        for first in range(0, len(files), FILES_PER_TARGET)
    }
    rules = {"build/all": " ".join(targets), **targets}
    recipes = [f"{target}: {inputs}\n\tcat $^ >$@.tmp && mv $@.tmp $@\n" for target, inputs in rules.items()]
    return "".join(recipes)
