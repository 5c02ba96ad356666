"""Copy the registers to the new servers of a resize.

A register's *variant* is the protocol by which it is replicated.  Each variant needs some number of servers, and is
part of the key under which a value is signed and stored.

All registers are listed before the seal and again after it, so the clients' pause grows with their size.  Until they
open, the new servers take records in any writer's name, but only from the copy key.  The default variant changes with
t, and a signature covers the variant.  So a register of that variant is also signed anew, with its old time.

The records of mounts, scrubs and proofs describe the old servers, and stay behind.  So does a cleared
``contents/missing``, which counts as set until the command has asked the old block servers for their losses.
"""

import re
from collections import Counter
from contextlib import suppress
from typing import Final

from qunfs.base.formatting import counted
from qunfs.client.driver.register_copies import RegisterCopies, StoredRegister, open_copies
from qunfs.cluster import Cluster
from qunfs.cluster.register_rights import OWN_PREFIXES
from qunfs.cluster.signatures import ClientSignatures
from qunfs.maintenance.upkeep import missing_blocks
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.registers.records import key_of, new_record, time_of
from qunfs.registers.variants import u_dissemination

_OF_OLD_SERVERS: Final = re.compile(
    rb"contents/scrubbed|upkeep/(scrub|scrub-position|\w+-progress)|mounts/[^/]+/(\d+|proofs)"
)
"""The records of qunfs that describe the old servers, and would be wrong about the new ones."""


def _stays_behind(register: StoredRegister) -> bool:
    if register.is_valid and missing_blocks.is_cleared(register.name, register.value):
        # Without this record, the new servers assume that blocks are missing (``missing_blocks.NOT_CARRIED``).  They
        # must do so until the old block servers have been asked for their losses.
        return True
    return _OF_OLD_SERVERS.fullmatch(register.name) is not None


def _misfit(register: StoredRegister, old_t: int, new_n: int) -> str:
    """Return why the new servers are too few for an application's register, or an empty string.

    One in the default variant always fits, because it goes to the new default.
    """
    if register.variant.n <= new_n or register.variant == u_dissemination(old_t):
        return ""
    return f"need {register.variant.n} servers ({register.variant.name} with f={register.variant.f})"


def _described(lost: Counter[str]) -> list[str]:
    return [f"{counted(count, 'register')} that {why}" for why, count in lost.items()]


async def find_misfits(old: Cluster, client: str | None, new: QuorumSystem) -> list[str]:
    """Describe the registers for which the new servers would be too few.  Waits while too few old ones answer."""
    lost: Counter[str] = Counter()
    async with open_copies(old, client) as copies:
        while (page := await copies.next_page()) is not None:
            lost.update(filter(None, [_misfit(register, old.t, new.n) for register in page]))
    return _described(lost)


class RegisterMover:
    """One pass over the old servers' registers.  ``new`` is the cluster with the new servers and all clients."""

    def __init__(self, old: Cluster, new: Cluster, is_final: bool) -> None:
        self._new = new
        self._is_final = is_final
        self._old_t = old.t
        self._old_default = u_dissemination(old.t)
        self._new_default = u_dissemination(new.t)
        self._signers: dict[int, ClientSignatures | None] = {}
        self._lost: Counter[str] = Counter()

    async def copy(self, old: RegisterCopies, new: RegisterCopies) -> None:
        """Copy every register that the new servers can hold.  Raises LocalError."""
        while (page := await old.next_page()) is not None:
            rows = [row for register in page if not _stays_behind(register) for row in self._rows_of(register)]
            if not rows:
                continue
            if refused := await new.store(rows):
                reason = "the new servers refuse, because a disk is full or the writer is over its quota"
                self._lost[reason] += len(refused)

    def losses(self) -> list[str]:
        """Describe the registers that were not copied."""
        return _described(self._lost)

    def _rows_of(self, register: StoredRegister) -> list[tuple[bytes, bytes]]:
        """Return the (key, record) pairs that the new servers get for a register.

        The default variant depends on t.  A program may have named it or not, so a register goes to both variants.
        """
        rows = []
        is_own = register.name.startswith(OWN_PREFIXES)
        changes_variant = register.variant == self._old_default != self._new_default
        if changes_variant:
            key = key_of(self._new_default, register.name)
            record = self._signed_anew(register, key) if register.is_valid else register.record
            if record is None and not is_own:
                self._lost["must be signed anew, which needs the keys of a client that may write"] += 1
            # Only the last value is copied, because another signer may change the order of concurrent writes.
            if record is not None and self._is_final:
                rows.append((key, record))
        if register.variant.n <= self._new.n and not (changes_variant and is_own):
            rows.append((key_of(register.variant, register.name), register.record))
        elif why := _misfit(register, self._old_t, self._new.n):
            self._lost[why] += 1
        return rows

    def _signed_anew(self, register: StoredRegister, key: bytes) -> bytes | None:
        """Sign a value for another key: as its writer if its keys are here, or else as an unconfined client."""
        for writer in (register.writer, *(client.index for client in self._new.clients if not client.volume)):
            if signer := self._signer(writer):
                return new_record(key, time_of(register.record), writer, register.value, signer)
        return None

    def _signer(self, writer: int) -> ClientSignatures | None:
        if writer not in self._signers:
            self._signers[writer] = None
            for client in self._new.clients:
                if client.index == writer and client.rights == "rw":
                    with suppress(LocalError):
                        signer = ClientSignatures(self._new, client.name)
                        signature = signer.sign(b"")
                        signer.forget()
                        if signer.verifies(writer, b"", signature):  # The key file may be from before a rotation.
                            self._signers[writer] = signer
        return self._signers[writer]
