"""Resolve the whole path of an open in one round trip (docs/internals/file-layer.md).

The kernel sends one LOOKUP for each component, and waits for each reply.  When a directory on the way has to be
confirmed, the mount reads the path from the caller's memory, guesses its other directories from the name cache, and
looks all names up at once.  The results answer the remaining LOOKUPs of that system call, and of no other.
"""

from collections import OrderedDict
from functools import partial
from typing import Final, NamedTuple

from qunfs.base.recent import remember
from qunfs.fuse_client.caller_memory import path_of_open
from qunfs.fuse_client.kernel_names import together
from qunfs.fuse_client.purposes import is_read_only
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import LOOKUP3res, fattr3, nfsstat3
from qunfs.objects.codes import NAME_MAX
from qunfs.objects.ids import is_directory
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.files import Files
from qunfs.vfs.namespace import Name

_CONCLUSIVE: Final = (nfsstat3.NFS3_OK, nfsstat3.NFS3ERR_NOENT)
_DEPTH_MAX: Final = 64
"""The most components that are looked up at once."""


class Step(NamedTuple):
    """A path component that the replicas have resolved during a system call."""

    directory: int
    name: bytes
    object: int
    """The object at that name, or 0 if there is none."""
    asked: float
    call: bytes
    path: bytes


def cache_lookup(files: Files, name: bytes, result: LOOKUP3res, asked: float) -> None:
    """Put the attributes and the name that a LOOKUP has found into the caches."""
    files.learn(result.dir_attributes, asked)
    files.learn(result.obj_attributes, asked)
    if result.dir_attributes is not None and name != b".." and result.status in _CONCLUSIVE:
        files.names.found(result.dir_attributes, [(name, result.object)], asked)


class PathResolver:
    """The components that have been resolved ahead of the kernel, by thread."""

    def __init__(self, service: MetadataService, files: Files) -> None:
        self._service, self._files = service, files
        self._ahead: OrderedDict[int, list[Step]] = OrderedDict()

    def next_step(self, thread: int, directory: int, name: bytes) -> Step | None:
        """Consume and return a thread's next step.  Call this for each LOOKUP: an unexpected one discards the rest."""
        steps = self._ahead.pop(thread, None)
        if not steps or (steps[0].directory, steps[0].name) != (directory, name):
            return None
        if len(steps) > 1:
            self._ahead[thread] = steps[1:]
        return steps[0]

    async def resolve(
        self, thread: int, call: bytes, who: Credentials, directory: int, name: bytes, step: Step | None
    ) -> Step | None:
        """Return a step for a name that was resolved during this open, or None if it takes an ordinary LOOKUP.

        ``step`` is the result of :meth:`next_step`.  It may be left over from an open that the kernel has abandoned.
        """
        inodes = self._files.inodes
        if not inodes.left(inodes.now()) or (step is None and not self._subdirectory(directory, name)):
            return None  # Steps rely on cached attributes, and only a known directory has names below it.
        path = await path_of_open(thread, call)
        if step is not None and (step.call, step.path) == (call, path) and inodes.left(step.asked):
            return step
        self._ahead.pop(thread, None)
        names = self._names_from(directory, name, path, is_read_only(call))
        if len(names) < 2:
            return None
        asked = inodes.now()
        objects = await self._look_up(names, who, asked)
        steps = [Step(*each, obj, asked, call, path) for each, obj in zip(names, objects, strict=False)]
        remember(self._ahead, thread, steps)
        return self.next_step(thread, directory, name)

    def _subdirectory(self, directory: int, name: bytes) -> int:
        """Return the directory that was last seen at a name, or 0."""
        obj = self._files.names.object_at(directory, name)
        return obj if obj and is_directory(obj) else 0

    def _components_after(self, directory: int, name: bytes, path: bytes) -> list[bytes]:
        """Return what follows a name in a path, or nothing if the name comes from a symbolic link's target.

        The name may occur several times.  In doubt take the last place, so that the call does not end before its steps.
        """
        parts = [part for part in path.split(b"/") if part not in (b"", b".")]
        places = [place for place, part in enumerate(parts) if part == name]
        if len(places) > 1 and (inode := self._files.inodes.get(directory)) and inode.names:
            places = [place for place in places if not place or parts[place - 1] == inode.names[-1].name] or places
        return parts[places[-1] + 1 :] if places else []

    def _names_from(self, directory: int, name: bytes, path: bytes, is_reading: bool) -> list[Name]:
        """Return the LOOKUPs that the kernel will probably send for a path, starting with the one at hand."""
        rest = self._components_after(directory, name, path)
        if not is_reading:  # An update needs authenticated histories, which only a single query brings.
            del rest[-1:]
        names = [(directory, name)]
        for part in rest[:_DEPTH_MAX]:
            directory = self._subdirectory(*names[-1])
            if not directory or part == b".." or len(part) > NAME_MAX:
                break
            if self._files.write_back.lease_on(self._files.names.object_at(directory, part) or 0):
                break  # The kernel may have that name, and skip its LOOKUP.
            names.append((directory, part))
        return names

    async def _look_up(self, names: list[Name], who: Credentials, asked: float) -> list[int]:
        """Look names up at once, and return the objects of the leading ones that form a path.

        The replicas may answer in any order.  So a result counts only if the directories above it have not changed
        since before the queries were sent.  Otherwise it might be older than the rename that put it on this path.
        """
        before = [self._files.inodes.newest(directory) for directory, _ in names]
        results: dict[Name, LOOKUP3res] = {}

        async def ask(directories: list[int]) -> None:
            some = [each for each in names if each[0] in directories]
            for each, result in zip(some, await self._service.find_all(who, some, names[-1]), strict=True):
                cache_lookup(self._files, each[1], result, asked)
                results[each] = result

        await together(*[partial(ask, batch) for batch in self._service.batches(dict(names))])
        objects: list[int] = []
        for each, known in zip(names, before, strict=True):
            result = results[each]
            if result.status not in _CONCLUSIVE or (objects and objects[-1] != each[0]):
                break
            objects.append(result.object)
            if not _is_unchanged(known and known[0], result.dir_attributes):
                break
        return objects


def _is_unchanged(before: fattr3 | None, after: fattr3 | None) -> bool:
    return before is not None and after is not None and before.ctime == after.ctime
