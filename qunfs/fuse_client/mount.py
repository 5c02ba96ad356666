"""The life of a mount: checks, the kernel's session, and an end that neither hangs nor leaves a mount behind."""

import errno
import logging
import math
import os
import re
import select
import stat
import tempfile
import threading
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

import pyfuse3
import trio

from qunfs.delegation.holder import Mode
from qunfs.driver.holder import HoldingClient
from qunfs.fuse_client.binding import hooks, interrupts
from qunfs.fuse_client.binding.notifications import to_kernel
from qunfs.fuse_client.operations import QunfsOperations
from qunfs.fuse_client.subtree import confine, find_top
from qunfs.host import mounts
from qunfs.host.fuse_checks import DEVICE, require_fusermount
from qunfs.host.processes import followed
from qunfs.nfs.service import MetadataService
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError
from qunfs.vfs.belonging import open_folder
from qunfs.vfs.contents import ContentStore, raise_descriptor_limit
from qunfs.vfs.gathering import gathering
from qunfs.vfs.locking import locking
from qunfs.vfs.replication import BlockAccess, outbox_of, replicating

log = logging.getLogger(__name__)

LOOK_S: Final = 5.0
"""How long a mount point may take to be looked at before it counts as dead."""

DISCONNECT_CHECK_S: Final = 0.5
"""How often a mount looks whether the kernel has let go of it while requests still wait for replicas."""

FINISH_S: Final = 2.0
"""How long requests under way may take to finish once the mount is to end."""

FINAL_REPORT_S: Final = 5.0
"""How long sizes of files that are still open may take to be reported at the end; the next mount reports the rest."""

_TASKS_MAX: Final = 1 << 22
"""As many as Linux has threads: however many requests wait, one more task must read interrupts and unlocks."""

_one_session: Final = threading.Lock()  # pyfuse3 keeps its session in global variables


@dataclass(frozen=True, slots=True)
class MountOptions:
    """How to mount; time-outs in seconds."""

    attr_timeout: float = 1.0
    """How long attributes may be believed without asking the replicas again; 0: always ask."""
    entry_timeout: float = 1.0
    """The same for what a name is bound to, or that it is bound to nothing."""
    allow_other: bool | None = None
    """Whether other users may use the mount; None: if the superuser mounts."""
    revalidate: bool = True
    """Whether each open asks for attributes (close-to-open), and names that were not there are looked up again.

    Without, cached attributes serve files whose contents are here, and what was listed is all there is: what another
    mount did is then seen after the time-outs (the ``nocto`` of nfs(5))."""
    fsname: str = "qunfs"
    """What the mount table shows as the device."""
    delegations: Mode = Mode.WRITE_THROUGH
    """It takes a :class:`HoldingClient`; and a time-out of 0, which says to ask always, turns them off."""
    flags: frozenset[str] = frozenset()
    """What the kernel is told, such as ``ro``."""
    patience: float = math.inf
    """How long a request may wait before it fails with EIO (the ``soft`` of nfs(5))."""
    subdir: str = ""
    """The path of the directory to mount."""
    local_locks: bool = False
    """Whether locks hold only within this mount, as they do without a :class:`HoldingClient`."""

    def fuse_options(self) -> set[str]:
        """The options for libfuse."""
        others = os.geteuid() == 0 if self.allow_other is None else self.allow_other
        options = {"default_permissions", f"fsname={_escaped(self.fsname)}", "subtype=qunfs", *self.flags}
        return options | {"allow_other"} if others else options


def _escaped(value: str) -> str:
    """For libfuse, where a comma ends an option; and pyfuse3 passes on nothing but ASCII."""
    return re.sub(rb"[^ -~]|[,\\]", lambda found: b"\\%03o" % ord(found[0]), os.fsencode(value)).decode()


async def serve(
    service: MetadataService,
    mountpoint: Path,
    contents: Path,
    options: MountOptions = MountOptions(),
    on_ready: Callable[[], None] = lambda: None,
    give_up: Callable[[trio.lowlevel.Task], bool] = lambda _: False,
    client: HoldingClient | None = None,
    blocks: BlockAccess | None = None,
    gauges: dict[str, Callable[[], int]] | None = None,
) -> None:
    """Mount, and serve until unmounted from outside or cancelled; unmounted it is in any case when this returns.

    ``on_ready`` is called once the kernel talks to the mount, ``give_up`` with a task that waits for the service on
    behalf of a program that is being killed.  ``client`` is the one beneath the service, for delegations.
    With ``blocks``, contents are replicated.  ``gauges`` gets what reads the mount's own figures.
    Raises LocalError when it cannot be mounted.
    """
    if not _one_session.acquire(blocking=False):
        raise LocalError("this process serves a mount already; a second one needs a process of its own")
    try:
        await _check(mountpoint, contents)
        raise_descriptor_limit()
        store = ContentStore(contents) if client is None else open_folder(client.cluster, contents)
        mode = options.delegations if options.attr_timeout and options.entry_timeout else Mode.NONE
        try:
            async with (
                gathering(client, mode, contents, store.identity, outbox_of(client, blocks)) as gathered,
                store.syncing.running(),
                replicating(blocks, contents, for_mount=True) as replication,
                nullcontext()
                if client is None or options.local_locks
                else locking(service, client.index, store, f"mount {mountpoint}") as locks,
            ):
                await gathered.recover(service, store)
                top = await find_top(service, options.subdir)
                operations = QunfsOperations(
                    service if locks is None else locks.service,
                    store,
                    attr_timeout=options.attr_timeout,
                    entry_timeout=options.entry_timeout,
                    revalidate=options.revalidate,
                    gathering=gathered,
                    replication=replication,
                    noatime="noatime" in options.flags,
                    top=top,
                )
                await operations.recover()
                if locks is not None:
                    operations.use_locks(locks)
                if top != ROOT:
                    confine(operations, top)
                if gauges is not None:
                    gauges["open files"] = operations.open_files
                await _Session(operations, mountpoint, give_up).run(options, on_ready)
        finally:
            store.close()
    finally:
        _one_session.release()


async def _check(mountpoint: Path, contents: Path) -> None:
    """Refuse what cannot work, also a mount point that a dead mount left behind.  Raises LocalError."""
    if followed(contents).is_relative_to(followed(mountpoint)):
        raise LocalError(f"{contents}: contents below the mount point would be covered by it; choose another folder")
    kind = mounts.filesystem_at(mountpoint)
    status = None
    with trio.move_on_after(LOOK_S):
        try:
            status = await trio.to_thread.run_sync(os.stat, mountpoint, abandon_on_cancel=True)
        except OSError as error:
            if error.errno == errno.ENOTCONN:
                raise LocalError(
                    f"{mountpoint}: the process of an earlier mount is gone (transport endpoint is not connected); "
                    f"first: {mounts.ending(mountpoint)}"
                ) from error
            raise LocalError(f"{mountpoint}: {error.strerror}; a mount point is an existing directory") from error
    if status is None:
        raise LocalError(f"{mountpoint}: what is mounted there does not answer; first: {mounts.ending(mountpoint)}")
    if not stat.S_ISDIR(status.st_mode):
        raise LocalError(f"{mountpoint}: not a directory; a mount point is an existing directory")
    if kind is not None and kind.startswith("fuse"):
        raise LocalError(f"{mountpoint}: something is mounted there; first: {mounts.ending(mountpoint)}")


class _Session:
    """One mount, from the mount call to the end."""

    def __init__(
        self, operations: QunfsOperations, mountpoint: Path, give_up: Callable[[trio.lowlevel.Task], bool]
    ) -> None:
        self._operations = operations
        self._give_up = give_up
        self._mountpoint = followed(mountpoint)
        self._ended = trio.Event()
        self._detached = False
        self._device: str | None = None

    async def run(self, options: MountOptions, on_ready: Callable[[], None]) -> None:
        """Mount, serve, unmount."""
        device_fd = self._mount(options)
        self._device = mounts.device_at(self._mountpoint)
        try:
            async with trio.open_nursery() as nursery:
                with to_kernel.connected(device_fd), trio.CancelScope(shield=True) as serving:
                    nursery.start_soon(self._finish_when_cancelled, serving)
                    nursery.start_soon(_finish_when_disconnected, device_fd, serving)
                    nursery.start_soon(interrupts.watch, self._give_up, options.patience)
                    nursery.start_soon(self._operations.ahead.run)
                    nursery.start_soon(self._operations.commit_regularly)
                    nursery.start_soon(self._announce, on_ready)
                    await pyfuse3.main(max_tasks=_TASKS_MAX)
                self._ended.set()
                nursery.cancel_scope.cancel()
        finally:
            pyfuse3.close(unmount=not self._detached)
            hooks.forget()
            with trio.move_on_after(FINAL_REPORT_S, shield=True):
                await self._operations.close()

    def _mount(self, options: MountOptions) -> int:
        """Mount, and find the descriptor of the kernel's device."""
        hooks.install(interrupts.interrupted, locks=self._operations.locks is not None)
        before = _device_descriptors()
        with _StderrCapture() as said:
            try:
                pyfuse3.init(self._operations, str(self._mountpoint), options.fuse_options())
                failed = False
            except RuntimeError:  # libfuse has said why, on standard error
                failed = True
        if failed:
            reason = " / ".join(said.text.split("\n")) or "no reason given"
            if os.geteuid() != 0:  # root mounts without it
                require_fusermount()
                if "not permitted" in reason:
                    reason += "; fusermount3 must be set-user-ID root and allowed to gain privileges, or mount as root"
            raise LocalError(f"{self._mountpoint}: cannot be mounted: {reason}")
        fresh = _device_descriptors() - before
        try:
            hooks.require_installed()
            if len(fresh) != 1:
                raise LocalError(f"{DEVICE}: {len(fresh)} descriptors after mounting {self._mountpoint}; expected one")
        except LocalError:
            pyfuse3.close()
            raise
        return fresh.pop()

    async def _announce(self, on_ready: Callable[[], None]) -> None:
        await self._operations.started.wait()
        on_ready()

    async def _finish_when_cancelled(self, serving: trio.CancelScope) -> None:
        """Detach the mount, let requests under way and files that are closed now finish, then end."""
        try:
            await trio.sleep_forever()
        finally:
            if not self._ended.is_set():
                with trio.move_on_after(FINISH_S, shield=True):
                    await self._detach()
                    await self._ended.wait()  # as soon as the last file is closed
                serving.cancel()

    async def _detach(self) -> None:
        if mounts.device_at(self._mountpoint) != self._device:  # detached already; another mount may be there by now
            self._detached = True
            return
        try:
            await trio.to_thread.run_sync(partial(mounts.detach, self._mountpoint, lazy=True))
            self._detached = True
        except LocalError as error:
            log.warning("%s", error)


async def _finish_when_disconnected(device_fd: int, serving: trio.CancelScope) -> None:
    """The kernel has dropped the mount: nobody waits for the answers of requests that still run."""
    poll = select.poll()
    poll.register(device_fd, 0)
    while not any(events & select.POLLERR for _, events in poll.poll(0)):  # noqa: ASYNC110 - it tells nobody
        await trio.sleep(DISCONNECT_CHECK_S)
    await trio.sleep(FINISH_S)
    log.warning("unmounted while requests were waiting for replicas: they are given up")
    serving.cancel()


def _device_descriptors() -> set[int]:
    found = set()
    for name in os.listdir("/proc/self/fd"):
        try:
            if os.readlink(f"/proc/self/fd/{name}") == DEVICE:
                found.add(int(name))
        except FileNotFoundError:  # the listing's own
            continue
    return found


class _StderrCapture:
    """What is written to descriptor 2 meanwhile: the only place where libfuse says what is wrong."""

    text = ""

    def __enter__(self) -> "_StderrCapture":
        self._file = tempfile.TemporaryFile()
        self._saved = os.dup(2)
        os.dup2(self._file.fileno(), 2)
        return self

    def __exit__(self, *_: object) -> None:
        os.dup2(self._saved, 2)
        os.close(self._saved)
        self._file.seek(0)
        self.text = self._file.read().decode(errors="replace").strip()
        self._file.close()
