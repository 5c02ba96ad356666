"""``qunfs bench compare``: compare the performance of several fault levels, and write a report."""

import contextlib
import math
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import count, takewhile
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from qunfs.bench.commands.levels import FaultyOption, UnderOption, faults_of, faulty_of
from qunfs.bench.commands.options import (
    FAULTS_MAX,
    FILES_MAX,
    ClientOption,
    FaultsOption,
    MountOption,
    Numbers,
    PlaceOption,
    PredictOption,
    given_of,
    refuse_beside_cluster,
)
from qunfs.bench.commands.output import BenchmarkProgress, Figures, make_directory, sink
from qunfs.bench.commands.report import print_levels, print_warnings, write
from qunfs.bench.commands.target_options import check_delays, check_options
from qunfs.cli.init import Contents
from qunfs.cli.options import Durability, cluster_directory, duration_option
from qunfs.cli.output import say
from qunfs.protocol.model.errors import LocalError

if TYPE_CHECKING:
    from qunfs.bench.clocks import Machines
    from qunfs.bench.levels.fault_run_scheduler import Plan
    from qunfs.bench.levels.faults import FaultInjector
    from qunfs.bench.levels.user_command import UserCommand
    from qunfs.bench.system import System


OUT: Final = Path("bench-results")
ALL_LEVELS: Final = Numbers(range(6))
assert ALL_LEVELS[-1] <= FAULTS_MAX
ALL_FAULTS: Final = "healthy,dead,lying"
_NOT_IN_THE_PAPER: Final = ("faulty", "contents", "cluster", "run", "mount_options", "delay")
_OUTPUTS: Final = "command-output"
_FILES: Final = (_OUTPUTS, "report.html", *(f"levels.{kind}" for kind in ("json", "csv", "md", "png", "svg")))
_PAPER_PLOTS: Final = (
    "throughput",
    "capacity",
    "latency",
    "server-cpu",
    "wire",
    "contention",
    "nfs",
    "postmark",
    "direct-calls",
)
_PAPER_FILES: Final = (
    *(f"{name}.json" for name in ("counter", "pbft", "nfs", "postmark", "contention")),
    *(f"{name}.{kind}" for name in _PAPER_PLOTS for kind in ("png", "svg")),
)
_TABLE_TIME_SHARE: Final = 0.85
"""Fraction of the time budget for the main table, which compares clusters of different fault tolerance.

The time slices get what the longer runs leave of it.  The Q/U paper's benchmarks get the rest.
"""
_PREDICTION_SHARE: Final = 0.5
"""Length of the prediction's time slices, relative to the measured ones, which cover counters too."""


def compare(
    context: typer.Context,
    faults: FaultsOption = ALL_LEVELS,
    quick: Annotated[
        bool, typer.Option("--quick", help="Up to a minute for each level instead of fifteen: short runs.")
    ] = False,
    durability: Annotated[
        Durability,
        typer.Option(
            help="Durability in the paper's benchmarks (async by default), or with --run (sync). The table uses sync.",
            show_default=False,
        ),
    ] = Durability.ASYNC,
    out: Annotated[Path, typer.Option("--out", metavar="DIR", help="Where results, plots and the report go.")] = OUT,
    place: PlaceOption = None,
    json_to: Annotated[
        str | None,
        typer.Option("--json", metavar="FILE", help="Also write all results to one file; - is standard output."),
    ] = None,
    plot_to: Annotated[
        Path | None, typer.Option("--plot", metavar="DIR", help="Directory for the plots; --out by default.")
    ] = None,
    faulty: FaultyOption = None,
    under: UnderOption = ALL_FAULTS,
    contents: Annotated[Contents, typer.Option(help="Where files' bytes are kept.")] = Contents.LOCAL,
    cluster: Annotated[
        list[Path] | None,
        typer.Option(
            "--cluster",
            parser=Path,
            callback=lambda given: given and [*map(cluster_directory, given)],
            metavar="DIR",
            help="Measure this running cluster as it is; may be repeated.",
        ),
    ] = None,
    client: ClientOption = None,
    repeat: Annotated[
        int | None,
        typer.Option(
            min=1,
            max=100,
            metavar="R",
            help="Rounds of longer runs and time slices, with no time limit; 3, or 1 with --quick.",
        ),
    ] = None,
    transactions: Annotated[
        int | None,
        typer.Option(min=10, max=FILES_MAX, metavar="N", help="PostMark transactions: 2,000, or 150 with --quick."),
    ] = None,
    files: Annotated[
        int | None,
        typer.Option(
            min=1, max=FILES_MAX, metavar="N", help="Files that PostMark starts with: 500, or 50 with --quick."
        ),
    ] = None,
    run: Annotated[
        str | None,
        typer.Option(metavar="COMMAND", help="Time only this shell command, in a new directory of each mount."),
    ] = None,
    prepare: Annotated[
        str | None, typer.Option(metavar="COMMAND", help="Run this before each --run, untimed, in the same directory.")
    ] = None,
    mount_options: MountOption = None,
    delay: Annotated[
        float,
        duration_option(unit="ms", metavar="MS", help="Added to each round trip to the servers."),
    ] = 0.0,
    predict: PredictOption = True,
) -> None:
    """Compare the performance of fault levels.

    The levels are measured alternately with PostMark on a mount and with counters, healthy and with dead or lying
    servers.  Speeds come from many time slices, and stalls from longer runs.  A further column predicts the speed if
    each server had its own machine.  Unless -t, -o, --contents, --delay or --cluster is given, the paper's other
    benchmarks run too, compared with PBFT.

    With --run, only your command is measured.  It must succeed, and use files in its working directory.

    The report, plots, CSV and JSON go to a directory, in which earlier results are moved to earlier-N.

    \b
    Example:
      qunfs bench compare --faults 0-3 --quick
      qunfs bench compare --faults 0-2 --run 'postmark ~/mail.pmrc'
      qunfs bench compare --faults 1,2 -t 2 --contents replicated --out results
      qunfs bench compare --cluster small --cluster large --quick

    Exit codes: 0 measured, 1 failed (one line says why), 2 wrong usage, 130 interrupted.
    """
    from qunfs.bench.harness.existing_cluster import existing_system
    from qunfs.bench.harness.replicas import observed
    from qunfs.bench.harness.result_format import document, save
    from qunfs.bench.levels import fault_run_scheduler
    from qunfs.bench.levels.faults import FaultInjector
    from qunfs.bench.levels.user_command import UserCommand
    from qunfs.bench.system import interruptible, temporary_replicas
    from qunfs.host.fuse_checks import require_fuse

    refuse_beside_cluster(context)
    if not (run or "").strip() and given_of(context, ["run", "prepare"]):
        raise typer.BadParameter("give the command to time with --run")
    if run and (flags := given_of(context, ["files", "transactions"])):
        raise typer.BadParameter(f"--run replaces the usual PostMark: leave out {flags[0]}")
    unlike_the_paper = given_of(context, _NOT_IN_THE_PAPER)
    in_table = durability.value if run and given_of(context, ["durability"]) else "sync"
    if unlike_the_paper and not run and given_of(context, ["durability"]):
        raise typer.BadParameter(f"{unlike_the_paper[0]} leaves out the paper's benchmarks: leave out --durability")
    names = faults_of(faults, faulty, "healthy" if cluster else under)
    plan = fault_run_scheduler.QUICK if quick else fault_run_scheduler.FULL
    if repeat:
        timing, turns_s = replace(plan.timing, repeat=repeat), plan.short_turns_s * max(1, repeat / plan.timing.repeat)
        plan = replace(plan, timing=timing, short_turns_s=turns_s, seconds_per_level=math.inf)
    plan = replace(plan, postmark=(files or plan.postmark[0], transactions or plan.postmark[1]))
    check_delays([delay])
    check_options({"": (options := ",".join(mount_options or ()))})
    if run:
        require_fuse()
    make_directory(out)
    with interruptible(), sink(json_to, plot_to) as target, BenchmarkProgress() as view:
        if why_not := None if run else fault_run_scheduler.why_no_postmark():
            say(f"PostMark is left out: {why_not}")
        systems = [existing_system(one, client, place, view.step, to_mount=not why_not) for one in cluster or ()] or [
            temporary_replicas(b, in_table, place, view.of(b), contents=contents.value, t=t, delay_ms=delay)
            for b in faults
            for t in faulty_of(b, faulty)
        ]
        tolerated = [(0, 0)] * len(systems) if cluster else [(b, t) for b in faults for t in faulty_of(b, faulty)]
        states = sum(bool({"dead": t, "lying": b}.get(name, 1)) for b, t in tolerated for name in names)
        predict = predict and not (cluster or why_not) and states > 1 and "healthy" in names
        say(_forecast(plan, states, len(systems), bool(run), not (quick or unlike_the_paper), predict))
        began, budget_s = time.monotonic(), plan.seconds_per_level * len(systems)
        until = began + budget_s
        with contextlib.ExitStack() as stack:
            running = [replace(stack.enter_context(one), mount_options=options) for one in systems]
            injectors = [FaultInjector(one, stack.enter_context(observed(one))) for one in running]
            with_paper = _move_aside(out, not unlike_the_paper, view)
            if plot_to is not None:
                _move_aside(plot_to, with_paper, view, (".png", ".svg"))
            if run:
                job = UserCommand(run, prepare or "", out / _OUTPUTS, injectors)
                levels = _command(job, injectors, names, plan, quick, out, view)
            else:
                levels = _levels(
                    injectors, names, plan, quick, why_not, out, view, began + _TABLE_TIME_SHARE * budget_s
                )
        if predict:
            began = time.monotonic()
            _predict(levels["results"], running, names, plan, job if run else None, view)
            until += time.monotonic() - began
        save(levels, out / "levels.json")
        others = (
            [] if unlike_the_paper else _paper_benchmarks(faults, quick, until, why_not, durability, place, out, view)
        )
        _write_reports([levels, *others], out, plot_to or out, view)
        every = [one for made in others or [levels] for one in made["results"]]
        shared = ("quick", "without_postmark", "loads", "missed", "turns", "plain_seconds")
        about = {name: levels[name] for name in shared if name in levels}
        target.only_json(document("compare", every, **about, levels=levels["results"]))
        if target.wants_table:
            print_levels([levels, *others])
        else:
            print_warnings([levels])


def _forecast(plan: "Plan", states: int, levels: int, has_command: bool, has_paper: bool, predict: bool) -> str:
    """Return a sentence on how long the comparison will take.  The rates are rough ones, for two cores."""
    runs = states * plan.timing.repeat
    if has_command:
        runs *= 1 + predict
        on_mounts = f"{runs} run{'s' * (runs > 1)} of the command on mounts"
        return f"this takes {on_mounts}, {plan.timing.repeat} in a plain directory, and about {_minutes(4 * runs)} more"
    run_s = 4 + sum(plan.postmark) / 60 + len(plan.clients) * (2 + plan.timing.seconds)
    turns_s = min(states * plan.short_turns_s, max(0, levels * plan.seconds_per_level - runs * run_s))
    turns_s += predict * states * (4 + _PREDICTION_SHARE * plan.short_turns_s)
    return f"this takes about {_minutes(runs * run_s + turns_s + 400 * levels * has_paper)}, or more on a slow network"


def _minutes(seconds: float) -> str:
    return "1 minute" if seconds <= 60 else f"{math.ceil(seconds / 60):,} minutes"


def _move_aside(out: Path, with_paper: bool, view: BenchmarkProgress, suffixes: tuple[str, ...] = ("",)) -> bool:
    """Move an earlier comparison's files, and any that this one would overwrite, to a new subdirectory.

    Return whether that includes the files of the paper's benchmarks.
    """
    from qunfs.bench.harness.result_format import read

    names = set(_FILES)
    for path in out.glob("*.json"):
        with contextlib.suppress(LocalError):
            if read(path).keys() & {"loads", "left_out"}:  # Only compare writes these fields.
                names.add(path.name)
    if with_paper or "counter.json" in names:
        names.update(_PAPER_FILES)
    if old := [name for name in names if name.endswith(suffixes) and (out / name).exists()]:
        aside = next(path for number in count(1) if not (path := out / f"earlier-{number}").exists())
        aside.mkdir()
        for name in old:
            (out / name).rename(aside / name)
        view.done(f"the earlier results are now in {aside}")
    return "counter.json" in names


def _command(
    job: "UserCommand",
    levels: "Sequence[FaultInjector]",
    faults: list[str],
    plan: "Plan",
    quick: bool,
    out: Path,
    view: BenchmarkProgress,
) -> dict[str, Any]:
    """Time the user's command at each level, and return the results.  Each round saves them."""
    from qunfs.bench.harness.result_format import document, save

    view.step("in a plain directory")
    each_s = [*takewhile(bool, (job.plain_seconds(levels[0].system.scratch) for _ in range(plan.timing.repeat)))]
    plain = {"plain_seconds": median(filter(None, each_s)) if each_s else None}
    if not each_s:
        view.done(f"the command has no time for a plain directory, because it fails there: see {out / _OUTPUTS}")
    for records in _rounds(job, levels, faults, plan, view.step):
        made = document("levels", records, quick=quick, without_postmark=None, loads=[], missed=[], turns=None, **plain)
        save(made, out / "levels.json")
    view.done(f"the command's output is in {out / _OUTPUTS}")
    return made


def _rounds(
    job: "UserCommand", levels: "Sequence[FaultInjector]", faults: list[str], plan: "Plan", tell: Callable[[str], None]
) -> Iterator[list[dict[str, Any]]]:
    """Run the user's command in rounds, and say how long that will still take."""
    from qunfs.bench.levels.fault_run_scheduler import rounds

    timing = replace(plan.timing, attempts=1)
    numbers, total, began = count(), timing.repeat * sum(len(one.among(faults)) for one in levels), time.monotonic()

    def step(what: str) -> None:
        done = next(numbers)
        left = f"; about {_minutes((time.monotonic() - began) / done * (total - done))} left" if done else ""
        tell(f"{what} ({done + 1} of {total}{left})")

    return rounds(levels, faults, {"command": job.trial}, timing, step, by_level=True)


def _predict(
    records: list[dict[str, Any]],
    systems: "Sequence[System]",
    faults: list[str],
    plan: "Plan",
    job: "UserCommand | None",
    view: BenchmarkProgress,
) -> None:
    """Add the predicted shares of the user's command, or else of PostMark, to its records."""
    from qunfs.bench.levels import prediction

    def step(what: str) -> None:
        view.step(f"predicting: {what}")

    def run(machines: "Machines") -> None:
        with prediction.clocked_copies(machines, systems, step) as levels:
            if job is None:
                seconds = _PREDICTION_SHARE * plan.short_turns_s * sum(len(one.among(faults)) for one in levels)
                prediction.add_from_turns(ours, levels, faults, plan.postmark[0], seconds, step)
            else:
                job.use(levels)
                *_, clocked = _rounds(job, levels, faults, plan, step)
                prediction.add_from_runs(ours, clocked, partial(prediction.doubt_about, job))

    ours = [one for one in records if one["workload"] != "counter"]
    prediction.predict(ours, run, job)


def _levels(
    levels: "Sequence[FaultInjector]",
    faults: list[str],
    plan: "Plan",
    quick: bool,
    why_not: str | None,
    out: Path,
    view: BenchmarkProgress,
    until: float,
) -> dict[str, Any]:
    """Measure clusters of each fault tolerance for the main table, and return the results.  Each round saves them."""
    from qunfs.bench.harness.result_format import HEALTHY, document, save
    from qunfs.bench.levels import fault_run_scheduler, interleaved_comparison

    trials = fault_run_scheduler.trials_of(plan, view.progress, with_postmark=not why_not)
    missed: list[str] = []

    def on_miss(turn: str) -> None:
        missed.append(turn)
        view.done(f"left out: {turn}: the run was too short for the fault to show")

    for records in fault_run_scheduler.rounds(
        levels, faults, trials, plan.timing, view.step, until, on_miss, by_level=True
    ):
        made = document(
            "levels", records, quick=quick, without_postmark=why_not, loads=plan.clients, missed=missed, turns=None
        )
        save(made, out / "levels.json")
    if not records:
        raise LocalError("no fault had any effect in any run; leave out --quick")
    # The time slices need a healthy baseline, so a user's cluster with dead servers keeps its longer runs' figures.
    if HEALTHY in faults and not any(one.get("cluster") and one["struck"] for one in records):
        files, states = None if why_not else plan.postmark[0], {one for its in levels for one in its.among(faults)}
        seconds = min(plan.short_turns_s * len(levels) * len(states), until - time.monotonic())
        turns = interleaved_comparison.compare_under(faults, levels, plan.clients, files, seconds, view.step)
        if all(one.system.is_temporary or all(one.servers.ask()) for one in levels):
            made |= {"turns": turns}
            save(made, out / "levels.json")
    return made


def _paper_benchmarks(
    faults: Numbers,
    quick: bool,
    until: float,
    why_not: str | None,
    durability: Durability,
    place: Path | None,
    out: Path,
    view: BenchmarkProgress,
) -> list[dict[str, Any]]:
    """Run the Q/U paper's benchmarks, and return one result document per workload.  They are saved after each b."""
    from qunfs.bench.harness.result_format import document, save
    from qunfs.bench.paper_suite import FULL, QUICK, PaperBenchmarkSuite, ProgressCallbacks

    plan = replace(QUICK if quick else FULL, skip_after_s=until - time.monotonic())
    tell = ProgressCallbacks(view.step, view.progress, lambda one: view.progress(in_a_line(one)))
    comparison = PaperBenchmarkSuite(
        replace(plan, through_fuse=None) if why_not else plan, durability.value, place, tell
    )
    documents = []
    for b in faults:
        comparison.level(b)
        documents = [
            document(workload, records, quick=quick, left_out=comparison.left_out)
            for workload, records in comparison.records.items()
        ]
        for made in documents:
            save(made, out / f"{made['workload']}.json")
    return documents


def _write_reports(documents: list[dict[str, Any]], out: Path, plots_in: Path, view: BenchmarkProgress) -> None:
    """Draw the plots, and write levels.csv, levels.md and report.html."""
    from qunfs.bench.harness.drawing import why_no_plots
    from qunfs.bench.report import csv_export, level_plot
    from qunfs.bench.report.html_page import page
    from qunfs.bench.report.markdown import markdown
    from qunfs.bench.report.plots import plot

    paths = []
    if why_not := why_no_plots():
        view.done(f"left out: {why_not}")
    else:
        view.step("drawing")
        paths = plot(documents, plots_in)
        level_plot.draw(documents, plots_in / "levels")
    text = page(documents, paths)
    view.clear()
    write(out / "levels.csv", csv_export.of_levels(documents))
    write(out / "levels.md", markdown(documents) + "\n")
    write(out / "report.html", text)


def in_a_line(one: Figures) -> str:
    """Format a record of any workload as a one-line summary."""
    what = f"{one['workload']}, b={one['b']}, {one['operation']}, {one['clients']} clients"
    p50 = one["latency_us"].get("p50") or one["latency_us"]["mean"]
    mark = "*" if one["disturbed"] else ""
    return f"{what}: {one['ops_per_s']:,.0f}{mark} operations/s, {p50:,.0f} us"
