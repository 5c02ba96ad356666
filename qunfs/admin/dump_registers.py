"""Read the registers of applications for a dump, and write them into the cluster that loads it.

A register is a small named value on the replicas, outside the file system.  Its *variant* is the protocol by which it
is read and written, and each variant has its own names.

A dump lists the registers at the servers, and a salvage applies the same rule to the records on the disks.  A server
that is down can hide a register whose variant has a smaller f than the cluster's t.  A load writes them as an ordinary
client.  It overwrites no value, and signs none that the old cluster could not verify.

The registers of qunfs itself are left out, since they are not true of the new cluster:

* Heartbeats, proofs and the records of upkeep describe the old clients and servers.
* ``contents/missing`` holds gc back.  A load sets it anew if any file has replicated contents, and the first scrub
  clears it or finds the same losses.

Only the records of contents folders that may hold data are *carried* (see ``FolderRecord``).  So the new cluster
reports each of those folders as lost until it gets it.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from itertools import islice
from typing import Final

import trio

from qunfs.base import records
from qunfs.base.exception_groups import main_error
from qunfs.base.formatting import in_words
from qunfs.client.driver.register_copies import open_copies
from qunfs.client.driver.registers import Registers, open_registers
from qunfs.client.driver.timeouts import move_on_if_stalled
from qunfs.client.vfs.folder_registers import FolderRecord, change_index, find_record, write_record
from qunfs.cluster import Cluster
from qunfs.maintenance.dump.copy import NamespaceCopy
from qunfs.maintenance.dump.lines import FOLDER_RECORD, RegisterLine
from qunfs.protocol.model.errors import LocalError, OperationRefused, QunfsError
from qunfs.registers.client import Unsettled
from qunfs.registers.limits import OPERATIONS_AT_ONCE, TIMEOUT_S
from qunfs.registers.variants import Variant, u_dissemination

OWN_NAMES: Final = re.compile(
    rb"mounts/[^/]+/(\d+|proofs|folders(/[0-9a-f]{32}(/wanted)?)?)"
    rb"|upkeep/((gc|scrub|snapshot)(-progress)?|scrub-position|scrub-undecryptable)"
    rb"|contents/(scrubbed|pinned|missing|folders/[0-9a-f]{32}(/wanted)?)"
)
"""The names of qunfs's own registers.  A prefix would not do, because applications may use any other name."""
_WAIT_MIN_S: Final = 3 * TIMEOUT_S
"""Minimum timeout.  It outlasts the time for which a listing waits for one slow server."""
_TOO_FEW: Final = "too few servers answer about registers; see: qunfs status DIR"


def take_register(
    copy: NamespaceCopy, cluster: Cluster, name: bytes, variant: Variant, value: bytes, is_valid: bool
) -> None:
    """Add a register to a dump, unless it is one of qunfs's own that describe only the cluster that has them."""
    is_default = variant == u_dissemination(cluster.t)
    if not OWN_NAMES.fullmatch(name):
        copy.take_register(RegisterLine(name, variant, is_default, is_valid, value))
    elif (found := FOLDER_RECORD.fullmatch(name)) and is_default and is_valid:
        with suppress(records.BadRecord):
            record = records.load(FolderRecord, value)
            if record.may_hold_data and found["client"] in (None, record.client.encode(errors="replace")):
                carried = records.save(_carried(record))
                copy.take_register(RegisterLine(name, variant, is_default, is_valid, carried))


def _carried(record: FolderRecord) -> FolderRecord:
    return replace(record, machine="", mark=0, is_unmounted=True)


async def read_registers(cluster: Cluster, client: str, wait: float, copy: NamespaceCopy) -> str:
    """Add the registers of a running cluster to a dump.  Return why some may be missing, or an empty string."""
    failure = ""
    try:
        async with open_copies(cluster, client) as copies:
            while True:
                with move_on_if_stalled(max(wait, _WAIT_MIN_S)) as timeout:
                    page = await copies.next_page()
                if timeout.cancelled_caught:
                    return _TOO_FEW
                if page is None:
                    break
                for one in page:
                    take_register(copy, cluster, one.name, one.variant, one.value, one.is_valid)
    except* QunfsError as errors:
        failure = in_words(main_error(errors))
    return failure


class RegisterLoader:
    """A writer of a dump's registers.  It signs them anew, because a signature is valid in one cluster only."""

    def __init__(self, cluster: Cluster, client: str, wait: float) -> None:
        self._cluster = cluster
        self._client = client
        self._wait = max(wait, _WAIT_MIN_S)
        self._default = u_dissemination(cluster.t)
        self._opened: dict[Variant, Registers] = {}
        self._carrying = trio.Lock()
        """Held while a folder's record is loaded, because concurrent changes of an index would lose entries."""
        self.loaded = 0
        self.left_out: dict[str, list[bytes]] = {}
        """Map from a reason to the names of the registers that were not loaded for it."""

    async def load(self, lines: Iterable[RegisterLine]) -> None:
        """Write the registers that have no value yet.  Raises LocalError if too few servers answer."""
        async with AsyncExitStack() as stack:
            for batch in self._batches(lines):
                for variant in {one for line in batch for one in self._variants_for(line)} - self._opened.keys():
                    opening = open_registers(self._cluster, variant, self._client)
                    self._opened[variant] = await stack.enter_async_context(opening)
                with move_on_if_stalled(self._wait) as timeout:
                    async with trio.open_nursery() as nursery:
                        for line in batch:
                            nursery.start_soon(self._load_one, line)
                if timeout.cancelled_caught:
                    raise LocalError(f"{_TOO_FEW}, and run this again")
            # The writes of some variants return before any server has them.
            for variant, registers in self._opened.items():
                if len(await registers.flush()) > variant.f:
                    raise LocalError(f"{_TOO_FEW}, and run this again")

    def _batches(self, lines: Iterable[RegisterLine]) -> Iterator[list[RegisterLine]]:
        """Yield the lines that may be written at once.

        The default variant depends on ``t``, so it may differ between the dumped cluster and this one.  Two lines with
        one name can then compete for this cluster's default variant: the line from the old default, and an outdated
        line that an earlier resize or load has left in this variant.  The first write wins, so lines of the second kind
        come last.
        """
        postponed: list[RegisterLine] = []

        def others() -> Iterator[RegisterLine]:
            for line in lines:
                if line.variant == self._default and not line.is_default:
                    postponed.append(line)
                else:
                    yield line

        for remaining in (others(), iter(postponed)):
            while batch := list(islice(remaining, OPERATIONS_AT_ONCE)):
                yield batch

    def _variants_for(self, line: RegisterLine) -> list[Variant]:
        """Return the variants in which programs may look for a register, except those that need more servers.

        A register from the dumped cluster's default variant goes into this cluster's default variant.  It also stays in
        its old variant, because a program may have named that one explicitly.
        """
        variants = [line.variant]
        if line.is_default and line.variant != self._default:
            variants.insert(0, self._default)
        return [one for one in variants if one.n <= self._cluster.n]

    async def _load_one(self, line: RegisterLine) -> None:
        if line.is_default and (found := FOLDER_RECORD.fullmatch(line.name)):
            with suppress(records.BadRecord):  # The line may have been edited.
                record = records.load(FolderRecord, line.value)
                async with self._carrying:
                    await _carry(self._opened[self._default], bytes.fromhex(found["store"].decode()), record)
            return
        variants = self._variants_for(line)
        if not line.is_valid:
            reasons = ["the old cluster could not verify the writer"]
        elif not variants:
            reasons = [f"{line.variant.name} with f={line.variant.f} needs {line.variant.n} servers"]
        else:
            reasons = [await _write(self._opened[variant], line) for variant in variants]
        if reason := next(filter(None, reasons), ""):
            self.left_out.setdefault(reason, []).append(line.name)
        else:
            self.loaded += 1


async def _carry(registers: Registers, store: bytes, record: FolderRecord) -> None:
    """Write the record of a contents folder, as the loading client's if this cluster lacks its client."""
    if all(client.name != record.client for client in registers.cluster.clients):
        record = replace(record, client=registers.principal.name)
    # The folder may have been mounted here already.  Its files may still be ahead of those that are loaded now.
    record = replace(await find_record(registers, store) or _carried(record), mark=0, may_hold_data=True)
    await write_record(registers, store, record)
    await change_index(registers, record.client, {store: None})


async def _write(registers: Registers, line: RegisterLine) -> str:
    """Write a register unless it has a value.  Return why it does not have the dump's value, or an empty string."""
    try:
        present = None
        with suppress(Unsettled):  # An interrupted load can leave a register without an agreed value.
            present = await registers.read(line.name)
        if present is None:
            await registers.write(line.name, line.value)
        elif present != line.value:
            return "this cluster has another value"
    except OperationRefused as error:
        return str(error)
    return ""
