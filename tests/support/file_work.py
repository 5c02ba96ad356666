"""Random metadata operations, each with its equivalent in the reference model (tests.support.reference_model).

They work in a tree of one directory with two subdirectories, one of which may be removed.  Only a few names are used,
so that clients conflict.
"""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from random import Random
from typing import Any

from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import COOKIE_VERIFIER, NO_CHANGE, createmode3, nfsstat3, sattr3
from qunfs.objects.ids import is_directory, is_file
from qunfs.protocol.model.operation import Credentials
from tests.support.linearizability import State
from tests.support.reference_model import States

HOW = ("replace", "noreplace", "exchange")
READING = frozenset({"lookup", "readdir", "getattr", "readlink"})
"""The procedures that only read."""

Procedure = Callable[[MetadataService], Awaitable[tuple[Any, Any]]]
"""A function that runs an operation, and returns its argument and its result in the model's form."""


@dataclass(frozen=True, slots=True)
class Drawn:
    """A randomly chosen operation, with its method name and argument in the model.

    The argument of "create" lacks the id of the new file, which is known only after the run.
    """

    method: str
    argument: Any
    run: Procedure


@dataclass(frozen=True, slots=True)
class Tree:
    """The directories that clients work in."""

    top: int
    stays: int
    goes: int

    @property
    def directories(self) -> tuple[int, int, int]:
        return self.top, self.stays, self.goes

    def initial(self) -> State:
        """Return the model's state for the newly created tree."""
        names = frozenset({(self.top, "stays", self.stays), (self.top, "goes", self.goes)})
        tree: States = (frozenset(self.directories), names, frozenset())
        return tree


async def make_tree(service: MetadataService, cred: Credentials, top: int) -> Tree:
    """Create the subdirectories "stays" and "goes" in ``top``, and return the tree."""
    stays, goes = [await service.mkdir(cred, top, name) for name in (b"stays", b"goes")]
    return Tree(top, stays.obj, goes.obj)


def status_of(status: nfsstat3) -> str:
    """Convert an NFS status to the model's name for it, such as "OK" or "NOENT"."""
    return "OK" if status is nfsstat3.NFS3_OK else status.name.removeprefix("NFS3ERR_")


class FileWork:
    """A generator of random file operations in one tree.  ``files`` collects the ids of the files seen so far."""

    def __init__(self, chance: Random, cred: Credentials, tree: Tree) -> None:
        self.chance = chance
        self.cred = cred
        self.tree = tree
        self.files: set[int] = set()

    def draw(self) -> Drawn:
        chance = self.chance
        cred = self.cred
        directories = self.tree.directories
        where = chance.choice(directories)
        name = chance.choice("ab")
        file = chance.choice(sorted(self.files)) if self.files else 0
        mode = chance.randrange(0o1000)
        dice = chance.random()
        if dice < 0.25 or not file:
            guarded = chance.random() < 0.6
            return Drawn("create", (where, name, mode, guarded), self._create(where, name, mode, guarded))
        if dice < 0.4:
            return self._simple("lookup", (where, name), lambda s: s.lookup(cred, where, name.encode()), "object")
        if dice < 0.55:
            return self._simple("remove", (where, name), lambda s: s.remove(cred, where, name.encode()), "object")
        if dice < 0.7:
            source, target = ((chance.choice(directories[:2]), chance.choice("ab")) for _ in range(2))
            how = chance.choice(HOW)
            ends = (source[0], source[1].encode(), target[0], target[1].encode())
            return self._simple("rename", (source, target, how), lambda s: s.rename(cred, *ends, HOW.index(how)))
        if dice < 0.78:
            return self._simple("link", (file, where, name), lambda s: s.link(cred, file, where, name.encode()))
        if dice < 0.84:
            return self._simple("setattr", (file, mode), lambda s: s.setattr(cred, file, sattr3(mode=mode)))
        if dice < 0.9:
            return self.getattr(file)
        if dice < 0.97:
            return self.readdir(where)
        top = self.tree.top
        return self._simple("rmdir", (top, "goes"), lambda s: s.rmdir(cred, top, b"goes"))

    def heard_of(self, objects: Iterable[int]) -> None:
        """Record objects that exist or have existed, so that later operations can use them."""
        self.files |= {obj for obj in objects if is_file(obj)}

    def getattr(self, file: int) -> Drawn:
        async def procedure(service: MetadataService) -> tuple[Any, Any]:
            got = await service.getattr(self.cred, file)
            found = got.obj_attributes
            return file, (status_of(got.status), found.mode if found else 0, found.nlink if found else 0)

        return Drawn("getattr", file, procedure)

    def readdir(self, where: int) -> Drawn:
        async def procedure(service: MetadataService) -> tuple[Any, Any]:
            got = await service.readdir(self.cred, where, 0, COOKIE_VERIFIER, 4096)
            assert got.eof or got.status is not nfsstat3.NFS3_OK
            names = sorted((entry.name.decode(), entry.fileid) for entry in got.entries)
            self.heard_of(entry.fileid for entry in got.entries)
            return where, (status_of(got.status), tuple(entry for entry in names if entry[0] not in (".", "..")))

        return Drawn("readdir", where, procedure)

    def _simple(
        self, method: str, argument: Any, call: Callable[[MetadataService], Awaitable[Any]], field: str = ""
    ) -> Drawn:
        async def procedure(service: MetadataService) -> tuple[Any, Any]:
            got = await call(service)
            return argument, (status_of(got.status), getattr(got, field)) if field else status_of(got.status)

        return Drawn(method, argument, procedure)

    def _create(self, where: int, name: str, mode: int, guarded: bool) -> Procedure:
        how = createmode3.GUARDED if guarded else createmode3.UNCHECKED

        async def procedure(service: MetadataService) -> tuple[Any, Any]:
            got = await service.create(self.cred, where, name.encode(), how, sattr3(mode=mode))
            self.heard_of([got.obj] if got.obj else [])
            return (where, name, mode, guarded, got.obj), (status_of(got.status), got.obj)

        return procedure


class TreeWork(FileWork):
    """A generator of all kinds of operations, including ones that create, remove and rename directories.

    Files, symlinks and directories compete for the same names.
    """

    KINDS = (
        *("create",) * 5,
        *("rename",) * 6,
        *("remove",) * 3,
        *("mkdir",) * 3,
        *("rmdir",) * 2,
        *("link",) * 2,
        *("symlink", "setattr", "readlink"),
    )
    READS = ("lookup", "lookup", "readdir", "getattr", "getattr of a directory")

    def __init__(self, chance: Random, cred: Credentials, tree: Tree) -> None:
        super().__init__(chance, cred, tree)
        self.directories = list(tree.directories)
        """Ids of all directories seen so far, the newest last.  Some may have been removed."""
        self.entries = [(tree.top, "stays"), (tree.top, "goes")]
        """The (directory, name) pairs that may have existed at some time, the newest last."""

    def share(self, other: TreeWork) -> None:
        """Share another generator's known files, directories and entries from now on."""
        self.files = other.files
        self.directories = other.directories
        self.entries = other.entries

    def heard_of(self, objects: Iterable[int]) -> None:
        objects = list(objects)
        super().heard_of(objects)
        self.directories += [obj for obj in objects if is_directory(obj) and obj not in self.directories]

    def draw(self) -> Drawn:
        return self._drawn(self.chance.choice(self.KINDS if self.chance.random() < 0.75 else self.READS))

    def draw_reading(self) -> Drawn:
        """Return a random read-only operation."""
        return self._drawn(self.chance.choice(self.READS))

    def _somewhere(self) -> int:
        return self.chance.choice(self.directories[:3] + self.directories[-2:])

    def _some_name(self) -> str:
        """Return a random name, which may be that of one of the initial subdirectories."""
        return self.chance.choice(("a", "a", "b", "b", "goes", "stays"))

    def _entry(self, kind: str) -> tuple[int, str]:
        """Return a (directory, name) pair.  For operations that need an existing entry, it is usually a recent one."""
        if kind in ("rename", "remove", "rmdir", "lookup") and self.chance.random() < 0.75:
            return self.chance.choice(self.entries[-4:])
        return self._somewhere(), self._some_name()

    def _drawn(self, kind: str) -> Drawn:
        chance = self.chance
        cred = self.cred
        (where, name) = self._entry(kind)
        file = chance.choice(sorted(self.files)) if self.files else where
        mode = chance.randrange(0o1000)
        entry = name.encode()
        if kind == "create":
            guarded = chance.random() < 0.4
            self.entries.append((where, name))
            return Drawn(kind, (where, name, mode, guarded), self._create(where, name, mode, guarded))
        if kind == "mkdir":
            return Drawn(kind, (where, name), self._make((where, name), lambda s: s.mkdir(cred, where, entry)))
        if kind == "symlink":
            made = (where, name, f"to {mode}")
            return Drawn(
                kind, made, self._make(made, lambda s: s.symlink(cred, where, entry, NO_CHANGE, made[2].encode()))
            )
        if kind == "rename":
            return self._rename(where, name)
        if kind == "remove":
            return self._simple(kind, (where, name), lambda s: s.remove(cred, where, entry), "object")
        if kind == "rmdir":
            return self._simple(kind, (where, name), lambda s: s.rmdir(cred, where, entry))
        if kind == "link":
            return self._simple(kind, (file, where, name), lambda s: s.link(cred, file, where, entry))
        if kind == "lookup":
            return self._simple(kind, (where, name), lambda s: s.lookup(cred, where, entry), "object")
        if kind == "readdir":
            return self.readdir(where)
        if kind == "getattr of a directory" or file == where:
            return self.getattr_of_directory(where)
        if kind == "readlink":
            return self.readlink(file)
        if kind == "setattr":
            return self._simple(kind, (file, mode), lambda s: s.setattr(cred, file, sattr3(mode=mode)))
        return self.getattr(file)

    def _rename(self, where: int, name: str) -> Drawn:
        source = (where, name)
        target = (self._somewhere(), self._some_name())
        how = self.chance.choice(HOW)
        ends = (where, name.encode(), target[0], target[1].encode())

        async def procedure(service: MetadataService) -> tuple[Any, Any]:
            got = await service.rename(self.cred, *ends, HOW.index(how))
            self.entries += [target] if got.moved else []
            told = status_of(got.unfit or got.status)
            return (source, target, how, told), told

        return Drawn("rename", (source, target, how), procedure)

    def getattr_of_directory(self, where: int) -> Drawn:
        async def procedure(service: MetadataService) -> tuple[Any, Any]:
            got = await service.getattr(self.cred, where)
            return where, (status_of(got.status), 0, got.obj_attributes.nlink if got.obj_attributes else 0)

        return Drawn("getattr", where, procedure)

    def readlink(self, file: int) -> Drawn:
        async def procedure(service: MetadataService) -> tuple[Any, Any]:
            got = await service.readlink(self.cred, file)
            return file, (status_of(got.status), got.data.decode())

        return Drawn("readlink", file, procedure)

    def _make(self, made: tuple[Any, ...], call: Callable[[MetadataService], Awaitable[Any]]) -> Procedure:
        async def procedure(service: MetadataService) -> tuple[Any, Any]:
            got = await call(service)
            self.heard_of([got.obj] if got.obj else [])
            self.entries += [made[:2]] if got.obj else []
            return (*made, got.obj), (status_of(got.status), got.obj)

        return procedure
