"""The small-file parts of the contents benchmark, which run PostMark."""

from functools import partial

from qunfs.bench.harness import mounting
from qunfs.bench.harness.result_format import Figures, read
from qunfs.bench.system import QUNFS, System, processes_of, run_detached
from qunfs.bench.workloads.contents.round_context import RoundContext
from qunfs.bench.workloads.postmark import mounted
from qunfs.protocol.model.errors import LocalError


class _Servers(mounting.NoServers):
    """Replicas and block servers that are measured only by CPU time, without requesting their statistics."""

    def __init__(self, pids: list[int]) -> None:
        self._pids = pids

    def pids(self) -> list[int]:
        return self._pids

    def ask(self) -> list[None]:
        return [None] * len(self._pids)


def postmark(context: RoundContext) -> list[Figures]:
    """Compare PostMark with file contents on block servers and with file contents on the client's disk."""
    systems = {"replicated": context.replicated, "local": context.local}
    return context.race(
        "PostMark", "transactions/s", {name: partial(_postmark_on, context, system) for name, system in systems.items()}
    )


def _postmark_on(context: RoundContext, system: System) -> Figures:
    servers = set(processes_of(system.directory)) - set(processes_of(system.directory, "mount"))
    record = mounted.on_mount(
        system,
        _Servers(list(servers)),
        size=(context.plan.files, context.plan.transactions),
        repeat=1,
        attempts=1,
        watch=lambda progress: context.progress(f"PostMark: {progress.phase}, {progress.seconds:.0f} s"),
        on_progress=context.progress,
    )
    return _basic_fields(record)


def against(context: RoundContext) -> list[Figures]:
    """Compare this qunfs with another qunfs executable.  Each runs its own ``bench postmark`` on local contents."""
    programs = {"this program": [*QUNFS], "other program": [str(context.plan.against)]}
    sides = {name: partial(_postmark_by_program, context, program) for name, program in programs.items()}
    return context.race("PostMark, local contents", "transactions/s", sides)


def _postmark_by_program(context: RoundContext, program: list[str]) -> Figures:
    plan = context.plan
    result = context.directory / "postmark.json"
    result.unlink(missing_ok=True)
    command = [*program, "bench", "postmark", f"--faults={plan.b}", f"--durability={plan.durability}", "--attempts=1"]
    command += [f"--files={plan.files}", f"--transactions={plan.transactions}"]
    command += [f"--in={context.directory}", f"--json={result}"]
    done = run_detached(command)
    if done.returncode or not result.exists():
        last_line = done.stderr.strip().rpartition("\n")[2] or "is it a qunfs program?"
        raise LocalError(f"{program[0]} could not run PostMark: {last_line}")
    document = read(result)
    return _basic_fields(document["results"][0]) | {
        name: document["versions"].get(name) for name in ("commit", "compiled")
    }


def _basic_fields(record: Figures) -> Figures:
    """Return the fields of a record that do not depend on the servers' statistics."""
    names = ("seconds", "operations", "ops_per_s", "client_cpu_us_per_op", "server_cpu_us_per_op")
    return {name: record[name] for name in (*names, "foreign_cpu", "stolen_cpu", "disturbed")}
