"""Turn a replica or block server that does not reply into a problem, with the best remedy that is known.

From afar, only the connection error is known, and its remedy is general.  On the server's own machine, the view may
also say why the process is gone.  The most specific cause wins, because starting a server is the right advice only if
nothing would stop it again: first a missing disk, then a fatal signal, then data that it cannot use.
"""

from qunfs.admin.health import replicas
from qunfs.admin.health.codes import Code, Problem, problem_about
from qunfs.admin.health.view import ClusterView
from qunfs.base.formatting import quoted
from qunfs.base.steps import Do, Step, Steps, note
from qunfs.host.deaths import OUT_OF_MEMORY, Death
from qunfs.net.blocks.placing import copies


def problem_of_silence(view: ClusterView, code: Code, noun: str, server: int, reason: str | None) -> Problem:
    """Return the problem of a silent server.  ``reason`` is its connection error, or None after a timeout."""
    cause = replicas.cause_of(reason)
    if cause == replicas.NO_NAME_SERVICE:
        return Problem(Code.NAME_LOOKUP_FAILED, server, f"this machine cannot look up the name of server {server}")
    cause_is_enough = cause in (replicas.REFUSED, replicas.TIMED_OUT)
    detail = "" if cause_is_enough else str(reason)
    return problem_about(code, noun, server, cause, detail, _remedy(view, code, server, cause))


def _remedy(view: ClusterView, code: Code, server: int, cause: str) -> Steps:
    if disk_remedy := view.missing_disks.get(server):
        return disk_remedy.steps
    if death := view.deaths.get(server):
        return _after_replica_death(death)
    death = view.deaths_of_blocks.get(server)
    if death and code is Code.BLOCK_SERVER_DOWN:
        return _after_block_server_deaths(view, server, death)
    if server in view.unreadable:
        return note("it cannot use its data"), Step(Do.FROM_NOTHING, "see its log, check its disk, then run:")
    if view.rows and view.rows[server]["state"] == replicas.NOT_RUNNING:
        return (Step(Do.UP, "start what does not run:"),)
    return replicas.STEPS.get(cause, ())


def _after_replica_death(death: Death) -> Steps:
    """Return the remedy for a replica that a signal has ended."""
    if not death.is_chronic:
        return note(str(death)), Step(Do.UP, "start what does not run:")
    if death.cause == OUT_OF_MEMORY:
        return note(str(death)), note("give it more memory before you start it again")
    checks = note("see its log, and check its disk, free space and memory")
    return note(str(death)), checks, Step(Do.FROM_NOTHING, condition="its data is the cause")


def _after_block_server_deaths(view: ClusterView, server: int, death: Death) -> Steps:
    """Return the remedy for a block server that has died so often that it is no longer restarted."""
    steps = [note(str(death)), note("see its replica's log, and check its disk, free space and memory")]
    # Giving up its blocks is advised only if the other servers should have a copy of each.
    others_are_whole = all(state.is_up and not state.losses for other, state in view.blocks.items() if other != server)
    if death.cause != OUT_OF_MEMORY and copies(view.cluster.quorums) > 1 and others_are_whole:
        folder = quoted(view.cluster.blocks_directory(server))
        steps.append(note(f"move everything in {folder} to another folder", "its files are the cause"))
    return (*steps, Step(Do.UP, "when the cause is gone:"))
