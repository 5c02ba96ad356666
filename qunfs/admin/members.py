"""What the commands that change a cluster's members share: having the change taken over with all operations going on.

A server whose keys change is out of reach until it and who talks to it go by the same file.  So clients go first and do
without it, then the other replicas, and it comes last, when everybody knows its new keys.
"""

import shlex
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from qunfs.protocol.model.errors import LocalError

if TYPE_CHECKING:
    from qunfs.admin.older import Answers
    from qunfs.cluster import Cluster
    from qunfs.host.mounts import MountRecord

NOTICED_SECONDS: Final = 1.5
"""By then clients have noticed that the file has changed; those that are mounts say so as well."""
MOUNTS_SECONDS_MAX: Final = 15.0
RECONNECT_SECONDS: Final = 0.5
"""For a client whose connection a replica has ended, to have another one before the next replica ends its own."""


def reload_replicas(loaded: "Cluster", pause_s: float, show: Callable[[str], None]) -> list[int]:
    """Have the replicas that run on this machine reload the file one after the other; their numbers.

    The one with the newest keys comes last.  Raises LocalError that names those which did not.
    """
    from qunfs.host import processes, reloading

    running = [server for server in range(loaded.n) if processes.replica_pid(loaded, server) is not None]
    running.sort(key=lambda server: _keys_made(loaded, server))
    refused: list[str] = []
    for place, server in enumerate(running):
        show(f"{place} of {len(running)} replicas have reloaded it")
        try:
            word = reloading.reload(loaded, server)
        except LocalError as error:
            refused.append(str(error))
            continue
        if word is not None and word.refused:
            refused.append(f"server {server} still uses version {word.version}: {word.refused}")
        time.sleep(pause_s)
    if refused:
        raise LocalError("; ".join(refused))
    return running


def _keys_made(loaded: "Cluster", server: int) -> float:
    """When a server got its keys, as far as that can be seen."""
    try:
        return loaded.server_tls(server).certificate.stat().st_mtime
    except (LocalError, OSError):  # it will say so itself
        return 0.0


def await_mounts(loaded: "Cluster", server: int | None, seconds_min: float) -> "list[MountRecord]":
    """Wait until clients of this machine go by the file, and have reached a server if one is given.

    Only mounts tell; others get ``seconds_min``.  Those that take too long are returned; they do without what
    they do not reach.
    """

    def is_behind(record: "MountRecord") -> bool:
        return record.file_version < loaded.version or server in record.unreached

    began = time.monotonic()
    while True:
        behind = [record for record in _mounts(loaded) if is_behind(record)]
        waited = time.monotonic() - began
        if waited >= seconds_min and (not behind or waited > MOUNTS_SECONDS_MAX):
            return behind
        time.sleep(0.1)


def _mounts(loaded: "Cluster") -> "list[MountRecord]":
    """The mounts of this machine, less those of clients that were removed: these never go by the file."""
    from qunfs.host import mounts

    names = {client.name for client in loaded.clients}
    return [record for record in mounts.records(loaded) if record.client in names]


def require_newest(directory: Path) -> None:
    """Raises LocalError when replicas go by a file that this machine has missed: a change here would be a fork.

    Those that cannot be asked refuse the fork when they get it.
    """
    from qunfs import cluster
    from qunfs.admin.asking import ask
    from qunfs.cluster import taken
    from qunfs.host import processes

    loaded = taken.checked(cluster.load(directory))
    if all(processes.replica_pid(loaded, server) is not None for server in range(loaded.n)):
        return  # what they have taken is known here
    try:
        answers = ask(loaded, None)
    except LocalError:  # no client's keys are here
        return
    _require_newest(loaded, answers)


def _require_newest(loaded: "Cluster", answers: "Answers") -> None:
    from qunfs.admin.older import forked, newest
    from qunfs.protocol.model.quorum import mask_of

    latest, forks = newest(loaded, answers), forked(loaded, answers)
    if latest > loaded.version:
        what = f"is version {loaded.version}, and replicas use version {latest}"
    elif loaded.quorums.exceeds_malevolent(mask_of(forks)):
        what = f"was not made from the file of {_replicas(forks)}"
    else:
        return
    raise LocalError(
        f"nothing changed: {loaded.directory / 'cluster.toml'} {what}; bring their file here, and make the change again"
    )


def require_others(loaded: "Cluster", server: int) -> None:
    """Raises LocalError when operations would wait while a server is out of reach, as far as that is known here."""
    from qunfs.admin.asking import ask
    from qunfs.admin.learners import learning
    from qunfs.admin.older import cut_off, older, version_of
    from qunfs.host import processes
    from qunfs.protocol.model.quorum import mask_of, servers_of

    answers = ask(loaded, None)
    if any(cut_off(loaded, answers)):  # or somebody is just about to end
        answers = ask(loaded, None)
    _require_newest(loaded, answers)
    if not any(answers) and all(processes.replica_pid(loaded, one) is None for one in range(loaded.n)):
        return  # the cluster is stopped
    others = mask_of([one for one in range(loaded.n) if one != server])

    def suffices(servers: int) -> bool:
        return loaded.quorums.lacking(servers & others) <= loaded.quorums.lacking(others)

    anew = [one for one in learning(answers) if one != server]
    usable = mask_of(
        [s for s, answer in enumerate(answers) if (version_of(answer) or 0) >= loaded.version and s not in anew]
    )
    reasons = []
    if not suffices(usable):
        silent = [one for one in range(loaded.n) if one != server and answers[one] is None]
        reasons += [f"{_replicas(silent)} do{'es' if len(silent) == 1 else ''} not answer"] if silent else []
        reasons += [f"{_replicas(anew)} {'is' if len(anew) == 1 else 'are'} starting or rebuilding"] if anew else []
        reasons += [one.text for one in older(loaded, answers, ()) if one.version is not None]
    reasons += [
        f"{record.mountpoint} uses version {record.file_version}"
        for record in _mounts(loaded)
        if record.file_version < loaded.version
    ]
    reasons += [
        f"client {name} does not reach {_replicas(servers_of(missed))}"
        for name, missed in cut_off(loaded, answers)
        if not suffices(~missed)
    ]
    if reasons:
        raise LocalError(
            f"operations would wait while server {server} gets other keys: {'; '.join(reasons)}. See: qunfs status "
            f"{shlex.quote(str(loaded.directory))}; --force does it all the same"
        )


def _replicas(servers: Sequence[int]) -> str:
    return f"replica{'s' if len(servers) > 1 else ''} {', '.join(map(str, servers))}"
