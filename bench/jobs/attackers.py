"""The kinds of attack, and how the Byzantine clients and servers of :mod:`qunfs.bench.adversary` are started."""

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from qunfs.admin.membership_changes import reload_replicas
from qunfs.base.own_code import python_command
from qunfs.bench.adversary import adaptive_liars, attacks, malevolent, malevolent_client
from qunfs.bench.jobs.background import in_background
from qunfs.bench.system import System
from qunfs.cluster import config_updates
from qunfs.host import processes

_READERS_ROUNDS_PER_S: Final = 45.0
"""Just below the rate at which replicas let a read-only client repair one object's incomplete updates."""


@dataclass(frozen=True, slots=True)
class AttackKind:
    """A way to attack.  ``key`` is its name in one of the adversary's ``KINDS`` tables."""

    key: str
    code: object
    by_servers: bool = False
    by_readers: bool = False
    """Whether the attackers are read-only, root-squashed clients."""

    @property
    def description(self) -> str:
        """One line, for ``--list``."""
        if self.by_readers:
            return f"The same as {self.key}, by clients that may change nothing."
        return str(self.code.__doc__).split("\n")[0]


ATTACKS: Final[Mapping[str, AttackKind]] = {
    **{key: AttackKind(key, code) for key, code in attacks.KINDS.items()},
    **{f"reader-{key}": AttackKind(key, attacks.KINDS[key], by_readers=True) for key in attacks.OF_READERS},
    **{key: AttackKind(key, code, by_servers=True) for key, code in adaptive_liars.KINDS.items()},
    **{key: AttackKind(key, code, by_servers=True) for key, code in malevolent.KINDS.items()},
}
USUAL: Final = tuple(name for name in ATTACKS if name not in malevolent.KINDS)
"""The default attacks, which are those that misbehave continuously."""


def permit_attacks(system: System, readers: Sequence[str]) -> None:
    """Open a temporary cluster to attacks, and make the clients ``readers`` read-only."""
    malevolent_client.may_be_attacked(system.cluster)
    clients = tuple(
        replace(one, rights="ro", squash="root", uids=(1000, 1000), gids=(1000, 1000)) if one.name in readers else one
        for one in system.cluster.clients
    )
    reload_replicas(config_updates.commit(system.cluster, clients=clients), 0.0, lambda _: None)


def corrupt_servers(system: System, kind: AttackKind, begun: Path) -> None:
    """Restart the first b servers as Byzantine ones.  The adaptive kinds are honest until the file ``begun`` exists."""
    servers = range(system.cluster.b)
    arguments = ["--kind", kind.key, *["--once", str(begun)] * (kind.key in adaptive_liars.KINDS), *system.arguments]
    processes.stop(system.cluster, servers)
    processes.start_and_wait(system.cluster, servers, arguments, module=system.as_server(malevolent.__name__))


def attacking_clients(
    system: System, kind: AttackKind, names: Sequence[str], counter: int, files: Sequence[int], seconds_max: float
) -> AbstractContextManager[object]:
    """Attack a counter and some files as each of the named clients during the block.

    The attackers end by themselves after ``seconds_max``, in case the benchmark fails to stop them.
    """
    command = python_command(malevolent_client.__name__, str(system.cluster.directory), "--kind", kind.key)
    command += ["--target", str(counter), "--seconds", str(seconds_max), "--files", *map(str, files)]
    command += ["--rate", str(_READERS_ROUNDS_PER_S)] * kind.by_readers
    return in_background("an attacker", [[*command, "--client", name] for name in names], '"ready"', system.scratch)
