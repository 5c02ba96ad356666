"""``qunfs rebuild``: rebuild a server's data from the others, and wait for that."""

import shlex
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from qunfs.admin.litter import litter_lines
from qunfs.admin.superuser import run_as, superuser_of
from qunfs.base.exception_groups import main_error
from qunfs.cli.options import ClientName, ClusterDirectory, Durability, DurabilityOption
from qunfs.cli.output import Status, say
from qunfs.cli.progress import rarely
from qunfs.protocol.model.errors import LocalError

if TYPE_CHECKING:
    from collections.abc import Callable

    from qunfs.cluster import Cluster
    from qunfs.driver.client import QuClient
    from qunfs.nfs.service import MetadataService
    from qunfs.protocol.model.quorum import QuorumSystem

LOOK_S: Final = 0.3
SILENT_S_MAX: Final = 30.0
"""A server that has not answered for so long is not waited for."""


def rebuild(
    directory: ClusterDirectory,
    server: Annotated[int, typer.Option("--server", min=0, metavar="I", help="Number of the server.")],
    from_nothing: Annotated[
        bool, typer.Option("--from-nothing", help="Set aside what it has stored, for it is damaged or out of date.")
    ] = False,
    force: Annotated[
        bool, typer.Option("--force", help="Do not ask how the others are, as where no client's keys are.")
    ] = False,
    durability: DurabilityOption = Durability.SYNC,
    client: ClientName = None,
    wait: Annotated[float, typer.Option(min=1.0, metavar="SECONDS", help="How long to wait for a quorum.")] = 30.0,
) -> None:
    """Rebuild a server's data from the other servers.

    A server whose data is gone begins to rebuild when it starts.  This command starts it if it is on this machine,
    shows its progress, and returns when it is ready.  Interrupting the command does not stop the server.  On the way
    it settles updates that clients have left half done.  With replicated contents it then copies the missing blocks.

    A server counts as faulty until it is ready.  So --from-nothing is refused if too many others are down or
    rebuilding.  Before you add --force, look at qunfs status: if too many servers lose their data at once, none of
    them can be rebuilt.

    \b
    Example:
      qunfs rebuild c --server 3
      qunfs rebuild c --server 3 --from-nothing

    Exit codes: 0 it is ready, 1 it is not (one line says why), 2 wrong usage, 130 interrupted.
    """
    from qunfs import cluster
    from qunfs.admin.learners import require_redundancy
    from qunfs.admin.starting import start
    from qunfs.host import processes

    loaded = cluster.load(directory)
    loaded.server_directory(server)  # refuses a number that the cluster does not have
    name = superuser_of(loaded, client, True).name
    has_keys = loaded.client_directory(name).is_dir()
    if from_nothing:
        if not loaded.is_here(server):
            raise LocalError(f"server {server} is not this machine's: use the same command where it is")
        require_redundancy(loaded, server)
        if not force:
            _require_that_others_are_well(loaded, server, client, has_keys)
        _forget(loaded, server)
    if processes.replica_pid(loaded, server) is None and loaded.is_here(server):
        start(loaded, [server], ["--durability", durability.value], lambda _: None, say)
    if not has_keys and loaded.is_here(server):
        say(
            f"server {server} runs, and rebuilds what it lacks; to see how far it is, run where a client's keys are: "
            f"qunfs rebuild {shlex.quote(str(directory))} --server {server}"
        )
        if loaded.replicates_contents:
            say("do run that: only a client can give the server its blocks again")
        return
    progress = Status()
    show = rarely(progress)

    async def follow(core: "QuClient", _service: "MetadataService") -> tuple[int, dict[int, int]]:
        return await _follow(core, loaded.quorums, server, show)

    try:
        done = run_as(loaded, name, wait, show, follow)
    except BaseExceptionGroup as group:
        raise main_error(group) from group
    finally:
        progress.clear()
    if done is None:
        raise KeyboardInterrupt
    learnt, litter = done
    for line in litter_lines(loaded, litter):
        say(line)
    say(f"server {server} is ready" + (f": {learnt:,} objects were rebuilt" if learnt else ""))
    if loaded.replicates_contents:
        _fill_blocks(loaded, server, name, wait)


def _fill_blocks(loaded: "Cluster", server: int, client: str, wait: float) -> None:
    """Servers do not learn blocks from each other: only a client can tell which are in use.  Raises LocalError."""
    from qunfs.block_server.supervisor import require_running
    from qunfs.cli.contents_reports import tell_scrubbed
    from qunfs.cli.contents_work import run_scrub
    from qunfs.host import processes

    if loaded.client(client).quota_bytes is not None:
        raise LocalError(f"its blocks would count against the quota of {client}: choose another client with --client")
    if processes.replica_pid(loaded, server) is not None:
        require_running(loaded, [server])
    done = run_scrub(loaded, client, wait, quick=True)
    tell_scrubbed(done)
    if why := done.troubles().get(server):
        raise LocalError(f"server {server} may still lack blocks ({why}); see to that, then run this again")


def _require_that_others_are_well(loaded: "Cluster", server: int, client: str | None, has_keys: bool) -> None:
    """Raises LocalError when the cluster would not stand it that a server begins anew, or nobody here can tell."""
    from qunfs.admin.asking import ask
    from qunfs.admin.learners import is_whole, require_spare

    if not has_keys:
        raise LocalError(
            "this machine has no client's keys and cannot ask how the others are: see qunfs status on one that has; if "
            "all others run and none is rebuilding, use --force here"
        )
    answers = ask(loaded, client)
    missing = [one for one, answer in enumerate(answers) if one != server and not is_whole(answer)]
    require_spare(loaded, [server], missing)


def _forget(loaded: "Cluster", server: int) -> None:
    """Stop a server and set its data aside."""
    from qunfs.admin import units
    from qunfs.server.store import set_aside

    units.stop(loaded, [server])
    if loaded.data_directory(server).exists():
        aside = set_aside(loaded.data_directory(server))
        say(f"what server {server} had stored is in {shlex.quote(str(aside))}; remove that when it is ready again")
        if (aside / loaded.registers_directory(server).name).exists():
            say("its registers are not rebuilt: it counts as faulty for each until that is written again")


async def _follow(
    core: "QuClient", quorums: "QuorumSystem", server: int, show: "Callable[[str], None]"
) -> tuple[int, dict[int, int]]:
    """Wait until a server is whole, and settle what it cannot; how many objects it has learnt, and who had littered."""
    import trio

    from qunfs.admin.learners import figure, progress
    from qunfs.scan.lagging import refresh
    from qunfs.scan.litter import Litter

    learnt, heard = 0, trio.current_time()
    litter, others = Litter(core, quorums), [other for other in range(quorums.n) if other != server]
    while True:
        answer: dict[str, Any] | None = await core.server_status(server)
        if answer is None:
            if trio.current_time() - heard > SILENT_S_MAX:
                raise LocalError(f"server {server} does not answer: start it, or see its log")
        elif "stage" not in answer:
            return learnt, litter.by_client()
        else:
            heard = trio.current_time()
            learnt = max(learnt, int(figure(answer, "objects_learnt")))
            show(progress(server, answer))
            unsettled = answer.get("unsettled")
            if answer.get("learnt_part") == 1 and isinstance(unsettled, list | tuple):
                objects = sorted({obj for obj in unsettled if type(obj) is int and obj > 0})
                await litter.examine(objects, others)
                await refresh(core, objects, lambda _done, _of: None)
        await trio.sleep(LOOK_S)
