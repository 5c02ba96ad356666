"""The table of the commands that are timed."""

import sys
import sysconfig
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from qunfs.base.formatting import quoted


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
    on_request: bool = False
    """Whether it runs only if it is named."""
    remounts: bool = False
    """Whether it runs after a remount, and yet counts for the mean."""
    after_expiry: bool = False
    """Whether it first waits until the cached names and attributes have expired."""
    check: str = ""
    """A command that checks files whose bytes differ in each run.  It runs after the last step."""
    unit: str = ""
    """What one operation is, for a program of :mod:`programs`.  Otherwise it is an entry of the tree."""
    per_entry: float = 1
    operations: int = 0
    """The number of operations, which :meth:`sized` sets."""

    def sized(self, entries: int) -> Step:
        """Return the step for a number of entries."""
        count = max(1, round(entries * self.per_entry))
        size = f" {count}" if self.unit else ""
        return replace(self, command=self.command + size, check=self.check and self.check + size, operations=count)


UNTAR: Final = 'tar -xf "$SOURCE/tree.tar"'
TREES: Final = range(1, 9)
_TOPS: Final = f"for n in {' '.join(map(str, TREES))}; do mkdir -p {{}}/$n; done"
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
_PYTHON: Final = quoted(sys.executable)
_SQLITE: Final = f'{_PYTHON} -I -S "$SOURCE/rows.py"'
_POSTMARK: Final = (
    'cd postmark && postmark "$SOURCE/postmark.conf" 2>&1 | '
    "grep -oE '^[[:space:]]*[0-9]+ (created|read|appended|deleted)|Error.*'"
)
_RANDOM: Final = 'xargs cat <"$SOURCE/order" | md5sum'
_IMPORTS: Final = "import asyncio, json, os; print(os.path.relpath(asyncio.__file__), os.path.relpath(json.__file__))"
_PROGRAM: Final = f"{_PYTHON} -I -S {quoted(Path(__file__).with_name('programs.py'))}"
_LIBRARY: Final = quoted(sysconfig.get_path("stdlib"))

DEEP: Final = "a/b/c/file"
"""The file whose opens are timed.  With the run's own directory, it is four directories deep."""
NOTE: Final = "note"
"""The file that the writer keeps changing in the check for stale data."""
WRITE_TREE: Final = (
    # "git status" refreshes the index of the copied repository.
    f'{UNTAR} && cp -R "$SOURCE/tree/.git" tree && changed=$({_STATUS}) && test -z "$changed" && '
    f"mkdir -p py $(dirname {DEEP}) && echo deep >{DEEP} && echo >{NOTE} && "
    f"for name in asyncio json logging; do cp -RL --preserve=timestamps {_LIBRARY}/$name py || exit; done"
)
"""The command that writes what the reading steps read."""


def _program(name: str, unit: str, per_entry: float, *programs: str, checked: bool = False, result: str = "") -> Step:
    check = f"{_PROGRAM} check-{name}" if checked else ""
    return Step(name, programs, f"{_PROGRAM} {name}", result=result, check=check, unit=unit, per_entry=per_entry)


_ON_REQUEST: Final = (
    # In the SQLite steps, each statement is its own transaction.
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
STEPS: Final[Mapping[str, Sequence[Step]]] = {
    "work": (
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
        *(replace(step, on_request=True) for step in _ON_REQUEST),
    ),
    "reading": (
        Step("random", ("xargs", "md5sum"), _RANDOM),
        Step("grep", ("grep",), "grep -rc name_7 tree/lib", remounts=True),
        Step("tar", ("tar",), "tar -cf - tree/lib | wc -c", after_expiry=True),
        Step("random-again", ("xargs", "md5sum"), _RANDOM),
        Step("git-status", ("git",), "git --no-optional-locks -C tree status --porcelain", after_expiry=True),
        Step("imports", (), f"PYTHONPATH=py {_PYTHON} -P -S -B -c '{_IMPORTS}'"),
    ),
    "everyday": (
        _program("ls-l", "file", 1),  # With stat and listxattr for each file, as recent versions of ls do.
        _program("random-write", "write", 2, "fio", checked=True),  # 4 KiB at a time, and then a sync.
        _program("direct-read", "read", 1.5, "fio"),  # 4 KiB at random offsets, with O_DIRECT and many at once.
        _program("append", "write", 4, checked=True),  # 4 KiB at a time, to a file that is open with O_RDWR.
        _program("sqlite", "commit", 1 / 8, checked=True),  # One row at a time, with the default journal.
        _program("create-remove", "file", 1, result="create-remove"),  # In threads, each with its own directory.
        _program("parallel-read", "file", 1 / 2),  # Small files of one directory, in threads.
        _program("make-j4", "file", 1 / 32, "make", "cc", result="make-j4"),  # Headers are in several directories.
        _program("rename-dir", "rename", 1 / 16, result="rename-dir"),
    ),
}
"""The steps of each workload, in the order in which they run."""


def steps_for(workload: str, names: Collection[str], entries: int) -> list[Step]:
    """Return the named steps and those that they need, at a size.  Those with cold caches come last."""
    needed = {name for step in STEPS[workload] if step.name in names for name in (step.name, *step.needs)}
    steps = [step.sized(entries) for step in STEPS[workload] if step.name in needed]
    return sorted(steps, key=lambda step: step.cold)
