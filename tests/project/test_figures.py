"""The figures in the README and the docs are those of the committed results."""

import io
import json
import logging
import os
import re
import runpy
import shutil
import subprocess
import sys
from contextlib import redirect_stderr
from pathlib import Path

import pytest

from qunfs.bench.harness.result_format import document, save
from qunfs.bench.report.attack_table import WORKS
from qunfs.bench.report.published_results import NFS_US, POSTMARK_PER_S
from qunfs.bench.system import processes_of
from qunfs.host import mounts
from tests.support.bench_results import record
from tests.support.programs import needs, needs_fuse

pytestmark = pytest.mark.full


ROOT = Path(__file__).parents[2]


def script(name, *words):
    command = [sys.executable, ROOT / "scripts" / name, *words]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=300)


def build_figures(*words):
    """Run that script in this process, which imports qunfs and matplotlib only once."""
    command, code = [str(ROOT / "scripts/build-figures"), *map(str, words)], 0
    with pytest.MonkeyPatch.context() as patch, redirect_stderr(io.StringIO()) as errors:
        patch.setattr(sys, "argv", command)
        patch.setattr(logging.getLogger("qunfs"), "handlers", [])  # The script sets up both loggers.
        patch.setattr(logging.getLogger("qunfs.cluster.tables"), "propagate", True)
        try:
            runpy.run_path(command[0], run_name="__main__")
        except SystemExit as ended:
            code = ended.code
    return subprocess.CompletedProcess(command, code, None, errors.getvalue())


def checkout(top, *blocks):
    (top / "docs/reference").mkdir(parents=True)
    (top / "docs/reference/performance.md").write_text("prose\n")
    (top / "README.md").write_text("".join(f"prose\n<!-- figures: {name} -->\nold\n<!-- end -->\n" for name in blocks))
    return top


@pytest.mark.quick
def test_the_pages_agree_with_the_results():
    ended = script("build-figures", "--check")
    assert ended.returncode == 0, ended.stderr


@pytest.mark.quick
@pytest.mark.parametrize("page", ["README.md", "docs/reference/performance.md"])
def test_no_figure_is_written_by_hand(page):
    prose = re.sub(r"<!-- figures: .*?<!-- end -->", "", (ROOT / page).read_text(), flags=re.DOTALL)
    assert re.findall(r"\d ?(?:%|/s|(?:[mµ]?s|[KMG]i?B|bytes|times|x)\b)", prose) == []


def test_the_worst_attack_counts_and_figures_without_results_go(tmp_path):
    def beside(variant, attackers, share):
        same = {"variant": variant, "attackers": attackers, "goodput_share": share, "ops_per_s": 100 * share}
        return [record("attack", 1) | same | {"work": work, "repeat": 1, "seconds": 1} for work in WORKS]

    runs = [*beside("none", 0, 1), *beside("barriers", 1, 0.7), *beside("copies", 1, 0.4), *beside("fickle", 1, 0.9)]
    save(document("attack", runs), tmp_path / "attack.json")
    top = checkout(tmp_path / "top", "attack", "room")
    ended = build_figures(tmp_path, "--root", top)
    assert (ended.returncode, "there is no room.json" in ended.stderr) == (0, True)
    page = (top / "README.md").read_text()
    assert "client, `b=1` | 0.40 | 0.40 | 0.40 |\n| beside 1 attacking server, `b=1` | 0.90 | 0.90 | 0.90 |\n" in page
    assert "\nold\n" not in page


def test_an_attack_counts_by_its_median_and_the_worst_round_is_shown(tmp_path):
    def beside(variant, *shares):
        same = {"variant": variant, "attackers": 1, "goodput_share": sorted(shares)[1], "repeat": 3}
        runs = [{"goodput_share": share} for share in shares]
        return [record("attack", **same, work=work, runs=runs) for work in WORKS]

    runs = [*beside("fickle", 0.5, 0.5, 0.5), *beside("newer-barriers", 0.25, 0.6, 0.7)]
    save(document("attack", runs), tmp_path / "attack.json")
    top = checkout(tmp_path / "top", "attack")
    assert build_figures(tmp_path, "--root", top).returncode == 0
    page = (top / "README.md").read_text()
    assert "| beside 1 attacking server, `b=1` | 0.50 | 0.50 | 0.50 |" in page
    assert " 0.25 " in page


def test_figures_are_written_without_further_rivals_and_a_changed_one_is_noticed(tmp_path):
    def one(variant, seconds, **more):
        size = {"durability": "sync", "repeat": 5, "entries": 10, "files": 1, "transactions": 10}
        parts = [{"operation": "untar", "seconds": seconds}]
        return record("work", None) | size | {"variant": variant, "parts": parts, **more}

    ours = one("fuse, writeback", 2, b=1, contents="replicated", share_of_glusterfs=3, share_of_mine=4, disturbed=True)
    save(document("work", [ours, one("glusterfs", 6, rival=True), one("mine", 8, rival=True)]), tmp_path / "work.json")
    top = checkout(tmp_path / "top", "summary", "work")
    assert build_figures(tmp_path, "--root", top).returncode == 0
    page = (top / "README.md").read_text()
    assert "| writing with `-o writeback` \\* | 3.00 |\n" in page
    assert "| qunfs, replicated contents, `-o writeback` \\* | 2.00 |\n| GlusterFS, three copies | 6.00 |\n" in page
    assert "mine" not in page + json.dumps(json.loads((top / "docs/figures/work.json").read_text())["results"])
    assert build_figures("--check", "--root", top).returncode == 0
    (top / "README.md").write_text(page.replace("3.00", "3.50"))
    assert "README.md differs" in build_figures("--check", "--root", top).stderr


@pytest.mark.parametrize("disturbed", [None, "fuse", "glusterfs", "passthrough", "directory"])
def test_the_summary_is_marked_where_either_side_of_a_ratio_was_disturbed(tmp_path, disturbed):
    def one(variant, b=None, **more):
        return record("work", b, variant=variant, durability="sync", disturbed=variant == disturbed, **more)

    ours = one("fuse", 1, contents="replicated", entries=10, share_of_glusterfs=1, share_of_passthrough=1)
    others = [one("glusterfs", rival=True), one("passthrough"), one("directory")]
    save(document("work", [ours, *others]), tmp_path / "work.json")
    top = checkout(tmp_path / "top", "summary")
    assert build_figures(tmp_path, "--root", top).returncode == 0
    page = (top / "README.md").read_text()
    assert ("| writing \\* |" in page) == ("Other programs" in page) == (disturbed in ("fuse", "glusterfs"))


def test_the_summary_has_replicated_contents_with_fsync_except_in_its_last_row(tmp_path):
    def one(workload, share, contents="replicated", **more):
        same = {"variant": "fuse", "durability": "sync", "entries": 1200, "delay_ms": 1}
        same |= {"opens": 20, "runs": [{"stale_opens": 0, "ops_per_s": 1}]}
        return record(workload, contents=contents, share_of_glusterfs=share) | same | more

    work = [one("work", 5, "local"), one("work", 9, durability="async"), one("work", 2)]
    work += [one("work", 9, "local", variant="fuse, writeback"), one("work", 3, variant="fuse, writeback")]
    reading = [one("reading", 9, variant="fuse, nocto"), one("reading", 1, entries=1100)]
    mounts = [one("mounts", 9, operation="create", clients=3), one("mounts", 4, operation="create", clients=24)]
    mounts += [one("mounts", 9, "local", operation="lock", clients=24)]
    top = checkout(tmp_path, "summary")
    (kept := top / "docs/figures").mkdir()
    for part, records in {"work": work, "reading": reading, "mounts": mounts}.items():
        save(document("work", records), kept / f"{part}.json")
    assert build_figures("--root", top).returncode == 0
    page = (top / "README.md").read_text()
    assert re.findall(r"\| (\d)\.00 \|", page) == list("12345")
    assert "local contents, one copy | 5.00 |" in page
    assert re.findall(r"\d,\d00", page) == ["1,200", "1,100"]


@pytest.mark.parametrize(("commit", "named"), [("0123abcd", "0123abcd"), ("", "7.7.7")])
def test_the_figures_name_their_commit_or_else_their_version(tmp_path, commit, named):
    made = document("work", [record("work")])
    save(made | {"versions": made["versions"] | {"qunfs": "7.7.7", "commit": commit}}, tmp_path / "work.json")
    top = checkout(tmp_path / "top", "machine")
    assert build_figures(tmp_path, "--root", top).returncode == 0
    assert re.findall(r"0123abcd|7\.7\.7", (top / "README.md").read_text()) == [named]


def test_a_table_has_its_command_and_names_its_commit_only_if_that_differs(tmp_path):
    top = checkout(tmp_path, "machine", "nfs", "postmark")
    (kept := top / "docs/figures").mkdir()
    calls = [{"operation": name, "latency_us": {"mean": 3 * us}} for name, us in NFS_US.items()]
    for part, commit in {"work": "aaaa", "nfs": "aaaa", "postmark": "bbbb"}.items():
        made = document(part, [record(part, 1, 2 * POSTMARK_PER_S[1], parts=calls, files=1, transactions=10)])
        save(
            made | {"command": f"run-{part}", "versions": made["versions"] | {"commit": commit}}, kept / f"{part}.json"
        )
    assert build_figures("--root", top).returncode == 0
    page = (top / "README.md").read_text()
    assert re.findall(r"aaaa|bbbb|run-\w+|cores", page) == ["cores", "aaaa", "run-nfs", "run-postmark", "bbbb"]
    assert re.findall(r"(\S+) times (\w+)", page) == [("3.0", "slower")] * len(NFS_US) + [("2.0", "faster")]


def test_each_machine_is_described_once(tmp_path):
    top = checkout(tmp_path, "machine", "postmark", "postmark")
    (kept := top / "docs/figures").mkdir()
    for part, processor in {"work": "aaaa", "nfs": "aaaa", "postmark": "bbbb"}.items():
        made = document(part, [record(part, files=1, transactions=10)])
        save(made | {"machine": made["machine"] | {"processor": processor}}, kept / f"{part}.json")
    assert build_figures("--root", top).returncode == 0
    assert re.findall("aaaa|bbbb|machine 2", (top / "README.md").read_text()) == ["aaaa", "bbbb", *["machine 2"] * 2]


@pytest.mark.long
def test_the_comparison_with_pbft_states_losses_and_wins_and_has_its_plots(tmp_path):
    runs = [record("counter", 1, 400), record("pbft", 1, 800), record("counter", 5, 300), record("pbft", 5, 100)]
    save(document("counter", runs), tmp_path / "counter.json")
    top = checkout(tmp_path / "top", "pbft_answers", "counter")
    assert build_figures(tmp_path, "--root", top).returncode == 0
    page = (top / "README.md").read_text()
    assert re.findall(r"(\S+) times (\w+)", page) == [("4.1", "faster"), *[("2.0", "slower"), ("3.0", "faster")] * 2]
    assert re.findall(r"(\d+)%", page) == ["64", "17", *["75", "12"] * 2]
    assert [(top / path).exists() for path in re.findall(r"\((\S+\.svg)\)", page)] == [True, True]


def test_attacks_are_marked_when_the_run_without_attackers_was_disturbed(tmp_path):
    runs = [
        record("attack", variant=variant, work=work, attackers=count, goodput_share=1, disturbed=not count)
        for variant, count in (("none", 0), ("barriers", 1))
        for work in WORKS
    ]
    save(document("attack", runs), tmp_path / "attack.json")
    top = checkout(tmp_path / "top", "attack")
    assert build_figures(tmp_path, "--root", top).returncode == 0
    assert "| beside 1 attacking client, `b=1` \\* |" in (top / "README.md").read_text()


@pytest.mark.parametrize("disturbed", [True, False])
def test_the_plot_is_drawn_from_the_kept_results_and_says_if_they_were_disturbed(tmp_path, disturbed):
    top = checkout(tmp_path, "plot")
    (kept := top / "docs/figures").mkdir()
    save(document("levels", [record("counter", 0, disturbed=disturbed), record("counter", 1)]), kept / "levels.json")
    assert build_figures("--root", top).returncode == 0
    assert ("Other programs" in (top / "README.md").read_text()) == disturbed
    assert ("disturbed" in (kept / "levels.svg").read_text()) == disturbed


@pytest.mark.long
def test_the_rows_with_faults_have_a_warning_unless_they_were_measured_in_turns(tmp_path):
    def series(*states):
        same = {"measure": "latency", "values": [1, 2, 3]}
        found = [{"b": b, "t": b, "n": 5 * b + 1, "fault": fault, **same} for b, fault in enumerate(states)]
        return {"disturbed": False, "series": found}

    top = checkout(tmp_path, "levels")
    (kept := top / "docs/figures").mkdir()
    records = [record("counter", 0), record("counter", 1), record("counter", 1, fault="dead")]
    for faults in ({}, {"dead": series("healthy", "dead")}):
        save(document("levels", records, turns=series("healthy", "healthy") | {"faults": faults}), kept / "levels.json")
        assert build_figures("--root", top).returncode == 0
        assert ("**Rely only" in (top / "README.md").read_text()) == (not faults)


def test_reading_is_shown_beside_both_peers_with_the_stale_opens_that_were_counted(tmp_path):
    def one(variant, b, stale, **more):
        size = {"delay_ms": 20, "entries": 10, "opens": 20, "durability": "sync", "contents": "replicated"}
        found = {"mount_cpu_s": 4, "open_round_trips": 1.04, "open_round_trips_max": 5, "stale_opens": stale[1]}
        found["runs"] = [{"stale_opens": count} for count in stale]
        parts = [{"operation": "grep", "seconds": 3}]
        return record("reading", b, variant=variant, parts=parts, **size, **found, **more)

    made = [
        one("fuse", 1, (0, 0, 5), share_of_glusterfs=0.5, share_of_moosefs=0.8),
        one("fuse, nocto", 1, (19, 19, 19), share_of_glusterfs=1.5, share_of_moosefs=2),
        one("glusterfs", None, (16, 17, 19), rival=True),
        one("moosefs", None, (0, 0, 0), rival=True, share_of_glusterfs=0.6),
    ]
    for part in ("reading", "far"):
        save(document("work", made), tmp_path / f"{part}.json")
    save(document("work", [record("work", entries=10)]), tmp_path / "work.json")
    top = checkout(tmp_path / "top", "far", "opens", "summary")
    assert build_figures(tmp_path, "--root", top).returncode == 0
    page = (top / "README.md").read_text()
    assert re.findall(r"\| (\d+) of 60 \|", page) == ["5", "57", "52", "0"]
    assert re.findall(r"(\w+) in (\d+) of 120", page) == [("qunfs", "10"), ("GlusterFS", "104"), ("MooseFS", "0")]
    assert "copies | 3.00 | 1.00 | 4.00 |\n| MooseFS, three copies | 3.00 | 0.60 | 4.00 |\n" in page
    assert "| GlusterFS, three copies | 1.0 | 5.0 | 52 of 60 |\n" in page


def test_many_mounts_can_be_renewed_alone_from_another_machine(tmp_path):
    def one(variant, b, operation, clients, **more):
        found = {"contents": "replicated", "durability": "sync", "longest_wait_ms": 200, "fewest_operations": 7}
        return record(
            "mounts", b, 100 * clients, variant=variant, operation=operation, clients=clients, **found, **more
        )

    top = checkout(tmp_path / "top", "machine", "mounts")
    (kept := top / "docs/figures").mkdir()
    save(document("work", [record("work")]), kept / "work.json")
    runs = [
        each
        for load in (("create", 1), ("create", 3), ("lock", 1), ("lock", 3))
        for each in (one("fuse", 1, *load, share_of_glusterfs=0.5), one("glusterfs", None, *load, rival=True))
    ]
    made = document("creates", runs)
    save(made | {"machine": made["machine"] | {"processors": 999}}, tmp_path / "mounts.json")
    ended = build_figures(tmp_path, "--keep", "--root", top)
    assert ended.returncode == 0, ended.stderr
    assert {path.name for path in kept.iterdir()} == {
        "work.json",
        "mounts.json",
        "mounts-create.svg",
        "mounts-lock.svg",
    }
    page = (top / "README.md").read_text()
    assert re.findall(r"\| locks: [^|]*\| (.*) \|", page) == ["300 | 200 | 7 | 0.50", "300 | 200 | 7 | 1.00"]
    assert page.count("999 cores") == 1


def test_the_everyday_jobs_can_be_renewed_alone_and_have_a_column_for_each_system(tmp_path):
    def one(variant, b, ms, **more):
        parts = [{"operation": "rename-dir", "unit": "rename", "ms_per_op": ms}]
        size = {"contents": "replicated", "durability": "sync", "delay_ms": 1, "entries": 10}
        return record("everyday", b, variant=variant, parts=parts, **size, **more)

    top = checkout(tmp_path / "top", "machine", "everyday")
    (kept := top / "docs/figures").mkdir()
    save(document("work", [record("work")]), kept / "work.json")
    made = document("work", [one("fuse", 1, 60, share_of_glusterfs=0.1), one("glusterfs", None, 6, rival=True)])
    save(made | {"machine": made["machine"] | {"processors": 999}}, tmp_path / "everyday.json")
    ended = build_figures(tmp_path, "--keep", "--root", top)
    assert ended.returncode == 0, ended.stderr
    page = (top / "README.md").read_text()
    assert "| ms per rename | 60.0 | 6.00 |\n| geometric mean | speed, GlusterFS = 1 | 0.10 | 1.00 |\n" in page
    assert page.count("999 cores") == 1


@pytest.mark.long
@needs_fuse
@needs("postmark")
def test_the_table_of_the_demo_is_recorded_and_shown_as_it_was_printed(tmp_path):
    ended = script("measure-figures", tmp_path / "out", "--parts=demo", "--demo=-b 0 --files 10 --transactions 20")
    assert ended.returncode == 0, ended.stderr
    table = (tmp_path / "out/demo.txt").read_text()
    assert (len(table.splitlines()), f"\n\n{table}" in ended.stdout) == (2, True)
    top = checkout(tmp_path / "top", "demo")
    assert build_figures(tmp_path / "out", "--root", top).returncode == 0
    assert f"```text\n{table}```\n" in (top / "README.md").read_text()


@pytest.mark.long
@needs_fuse
@pytest.mark.skipif(
    os.geteuid() != 0 or not all(map(shutil.which, ("glusterd", "mfsmaster", "mfschunkserver", "mfsmount"))),
    reason="needs root, GlusterFS and MooseFS",
)
def test_a_run_beside_glusterfs_leaves_only_its_results(tmp_path):
    (place := tmp_path / "place").mkdir()
    size = ("--rounds=1", "--attempts=1", "--entries=10", "--files=10", "--transactions=10")
    ended = script("measure-figures", tmp_path / "out", "--parts=work,reading", *size, "--in", place)
    assert ended.returncode == 0, ended.stderr
    assert (list(place.iterdir()), processes_of(place), mounts.mounted_below(place)) == ([], [], [])
    top = checkout(tmp_path / "top", "machine", "summary", "work", "reading")
    assert build_figures(tmp_path / "out", "--root", top).returncode == 0
    page = (top / "README.md").read_text()
    assert (page.count("| GlusterFS, three copies"), page.count("| MooseFS, three copies")) == (2, 2)
    assert "| qunfs, no fsync" in page
