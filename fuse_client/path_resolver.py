"""Resolve the whole path of an open, mkdir or removal in one round trip.

The kernel sends one LOOKUP for each component, and waits for each reply.  When a directory in the path has to be
revalidated and no read lease covers it, the mount reads the path from the caller's memory, predicts the other
directories from the name cache, and looks up all names at once.  The results answer the remaining LOOKUPs of that
system call only.

A counter of directory renames could confirm all paths at once, but only for a fixed time, which a long round trip
exceeds.  Read leases are not enough either.  A directory that other mounts keep changing is not leased, and each such
directory on a path would cost a round trip.

* A wrong prediction costs another round trip.
* A result counts only if the directories above it still have the ctimes known before the query.  Otherwise it might
  predate the rename that put it on this path.
* An open that writes or creates, ``mkdir``, ``unlink`` and ``rmdir`` look up their last name separately, because only a
  single query returns the authenticators that an update needs.
"""

from functools import partial
from typing import Final, NamedTuple

from qunfs.bounded_dict import BoundedDict
from qunfs.client.vfs.files import FileTable
from qunfs.client.vfs.namespace import Name
from qunfs.fuse_client.caller_memory import path_of_call
from qunfs.fuse_client.caller_syscalls import is_read_only
from qunfs.fuse_client.concurrent_jobs import run_concurrently
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import LOOKUP3res, fattr3, nfsstat3
from qunfs.objects.codes import NAME_MAX
from qunfs.objects.ids import is_directory
from qunfs.protocol.model.operation import Credentials

_CONCLUSIVE: Final = (nfsstat3.NFS3_OK, nfsstat3.NFS3ERR_NOENT)
_DEPTH_MAX: Final = 64
"""Maximum number of further path components that are looked up at once."""


class ResolvedComponent(NamedTuple):
    """A path component that the replicas have resolved during a system call."""

    directory: int
    name: bytes
    object: int
    """The object at that name, or 0 if there is none."""
    asked: float
    call: bytes
    path: bytes


def cache_lookup(files: FileTable, name: bytes, result: LOOKUP3res, asked: float) -> None:
    """Cache the attributes and the name from a LOOKUP result."""
    files.cache(result.dir_attributes, asked)
    files.cache(result.obj_attributes, asked)
    if result.dir_attributes is not None and name != b".." and result.status in _CONCLUSIVE:
        files.names.found(result.dir_attributes, [(name, result.object)], asked)


class PathResolver:
    """A resolver that looks up path components before the kernel requests them, and keeps the results per thread."""

    def __init__(self, service: MetadataService, files: FileTable) -> None:
        self._service = service
        self._files = files
        self._resolved: BoundedDict[int, list[ResolvedComponent]] = BoundedDict()

    def next_step(self, thread: int, directory: int, name: bytes) -> ResolvedComponent | None:
        """Pop a thread's next pre-resolved component, or return None if it is not this name.

        Call this for every LOOKUP, because an unexpected name must discard the remaining components.
        """
        steps = self._resolved.pop(thread, None)
        if not steps or (steps[0].directory, steps[0].name) != (directory, name):
            return None
        if len(steps) > 1:
            self._resolved[thread] = steps[1:]
        return steps[0]

    async def resolve(
        self, thread: int, call: bytes, who: Credentials, directory: int, name: bytes, step: ResolvedComponent | None
    ) -> ResolvedComponent | None:
        """Resolve a name together with the rest of a call's path.  Return None if an ordinary LOOKUP is needed.

        ``step`` is the result of :meth:`next_step`.  It is used only if it belongs to this call, since it may be left
        over from a call that the kernel abandoned.
        """
        inodes = self._files.inodes
        if not inodes.left(inodes.now()) or (step is None and not self._subdirectory(directory, name)):
            # Resolving ahead needs the attribute cache, and a cached subdirectory from which to predict the next names.
            return None
        path = await path_of_call(thread, call)
        if step is not None and (step.call, step.path) == (call, path) and inodes.left(step.asked):
            return step
        self._resolved.pop(thread, None)
        names = self._names_from(directory, name, path, is_read_only(call))
        if len(names) < 2:
            return None
        asked = inodes.now()
        objects = await self._look_up(names, who, asked)
        steps = [ResolvedComponent(*each, obj, asked, call, path) for each, obj in zip(names, objects, strict=False)]
        self._resolved.put(thread, steps)
        return self.next_step(thread, directory, name)

    def _subdirectory(self, directory: int, name: bytes) -> int:
        """Return the directory that was last seen at a name, or 0."""
        obj = self._files.names.object_at(directory, name)
        return obj if obj and is_directory(obj) else 0

    def _components_after(self, directory: int, name: bytes, path: bytes) -> list[bytes]:
        """Return the path's components after ``name``, or an empty list if the name comes from a symlink's target.

        The name may occur several times.  If in doubt, use the last occurrence, so that no results are left over when
        the call ends.
        """
        parts = [part for part in path.split(b"/") if part not in (b"", b".")]
        places = [place for place, part in enumerate(parts) if part == name]
        inode = self._files.inodes.get(directory) if len(places) > 1 else None
        if inode and inode.names:  # Prefer the occurrences that follow the directory's own name.
            parent_name = inode.names[-1].name
            places = [place for place in places if not place or parts[place - 1] == parent_name] or places
        return parts[places[-1] + 1 :] if places else []

    def _names_from(self, directory: int, name: bytes, path: bytes, is_reading: bool) -> list[Name]:
        """Return the LOOKUPs that the kernel will probably send for a path, starting with the current one."""
        rest = self._components_after(directory, name, path)
        # Leave the last name of a call that writes to a separate query, because only that returns the authenticated
        # version histories that a later update of the file must carry.
        if not is_reading:
            del rest[-1:]
        names = [(directory, name)]
        for part in rest[:_DEPTH_MAX]:
            directory = self._subdirectory(*names[-1])
            if not directory or part == b".." or len(part) > NAME_MAX:
                break
            if self._files.write_back.lease_on(self._files.names.object_at(directory, part) or 0):
                break  # The object is delegated, so the kernel may cache that name and skip its LOOKUP.
            names.append((directory, part))
        return names

    async def _look_up(self, names: list[Name], who: Credentials, asked: float) -> list[int]:
        """Look up all names at once, and return the object ids for the longest prefix that forms a valid path.

        The replicas may reply in any order.  So a result counts only if the directories above it have not changed since
        before the queries were sent.  Otherwise it might be older than the rename that put it on this path.

        The last id is 0 if that name does not exist.
        """
        before = [self._files.inodes.newest(directory) for directory, _ in names]
        results: dict[Name, LOOKUP3res] = {}

        async def ask(directories: list[int]) -> None:
            some = [each for each in names if each[0] in directories]
            for each, result in zip(some, await self._service.find_all(who, some, names[-1]), strict=True):
                cache_lookup(self._files, each[1], result, asked)
                results[each] = result

        await run_concurrently(*[partial(ask, batch) for batch in self._service.batches(dict(names))])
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
