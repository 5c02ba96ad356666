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

from qunfs.bench.system import processes_of
from qunfs.host import mounts
from tests.support.bench_results import document, record, save
from tests.support.programs import needs, needs_fuse

pytestmark = pytest.mark.full


ROOT = Path(__file__).parents[2]
ATTACKED = ("contested", "own", "files", "quiet")


def script(name, *words):
    command = [sys.executable, ROOT / "scripts" / name, *words]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=300)


def build_figures(*words):
    """Run that script in this process, which imports qunfs and matplotlib only once."""
    command = [str(ROOT / "scripts/build-figures"), *map(str, words)]
    code = 0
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
def test_all_results_are_of_one_commit_and_machine():
    results = [json.loads(path.read_text()) for path in (ROOT / "docs/figures").glob("*.json")]
    ((commit, is_compiled, _),) = {
        (one["versions"]["commit"], one["versions"]["compiled"], one["machine"]["processor"]) for one in results
    }
    assert re.fullmatch("[0-9a-f]+", commit)
    assert is_compiled


@pytest.mark.quick
@pytest.mark.parametrize("page", ["README.md", "docs/reference/performance.md", "docs/reference/paper.md"])
def test_no_figure_is_written_by_hand(page):
    prose = re.sub(r"<!-- figures: .*?<!-- end -->", "", (ROOT / page).read_text(), flags=re.DOTALL)
    assert re.findall(r"\d ?(?:%|/s|(?:[mµ]?s|[KMG]i?B|bytes|times|x)\b)", prose) == []


def test_only_the_worst_attack_has_a_row_and_figures_without_results_go(tmp_path):
    def beside(variant, attackers, share, seconds):
        same = {"variant": variant, "attackers": attackers, "goodput_share": share, "seconds": seconds}
        return [
            record("attack", work=work, latency_us={"max": 1000 * seconds * number}, **same)
            for number, work in enumerate(ATTACKED, 1)
        ]

    runs = [*beside("none", 0, 1, 4), *beside("barriers", 1, 0.7, 8), *beside("fickle", 1, 0.9, 8)]
    save(document("attack", runs), tmp_path / "attack.json")
    top = checkout(tmp_path / "top", "attack", "room")
    ended = build_figures(tmp_path, "--root", top)
    assert (ended.returncode, "there is no room.json" in ended.stderr) == (0, True)
    page = (top / "README.md").read_text()
    assert re.findall(r"\| `(\S+)`, by 1 client \| (\S+) .* (\d+) \|", page) == [("barriers", "0.70", "32")]
    assert re.findall(r"(\d+) ms", page) == ["16"]
    assert "\nold\n" not in page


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
    assert "`-o writeback` \\* | 3.0 |\n" in page
    assert "| qunfs, replicated contents, `-o writeback` \\* | 2.00 |\n| GlusterFS, three copies | 6.00 |\n" in page
    assert "mine" not in page + json.dumps(json.loads((top / "docs/figures/work.json").read_text())["results"])
    assert build_figures("--check", "--root", top).returncode == 0
    (top / "README.md").write_text(page.replace("3.0", "3.5"))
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
    assert (" \\* | 1.0 |" in page) == ("Other programs" in page) == (disturbed in ("fuse", "glusterfs"))


def test_the_summary_has_replicated_contents_with_fsync(tmp_path):
    def one(workload, share, contents="replicated", **more):
        same = {"variant": "fuse", "durability": "sync", "entries": 1200, "delay_ms": 1}
        same |= {"opens": 20, "runs": [{"stale_opens": 0, "ops_per_s": 1}]}
        return record(workload, contents=contents, share_of_glusterfs=share) | same | more

    work = [one("work", 9, "local"), one("work", 0.0234, durability="async"), one("work", 10.71)]
    work += [one("work", 9, "local", variant="fuse, writeback"), one("work", 3, variant="fuse, writeback")]
    reading = [one("reading", 9, variant="fuse, nocto"), one("reading", 1, entries=1100)]
    mounts = [one("mounts", 9, operation="create", clients=3), one("mounts", 123, operation="create", clients=24)]
    mounts += [one("mounts", 9, "local", operation="lock", clients=24)]
    mounts += [one("mounts", 0.4, operation="lock-pause", clients=24)]
    top = checkout(tmp_path, "summary")
    (kept := top / "docs/figures").mkdir()
    for part, records in {"work": work, "reading": reading, "mounts": mounts}.items():
        save(document("work", records), kept / f"{part}.json")
    assert build_figures("--root", top).returncode == 0
    page = (top / "README.md").read_text()
    assert re.findall(r"\| ([\d.]+) \|", page) == ["11", "3.0", "1.0", "0.40"]


@pytest.mark.parametrize(("commit", "named"), [("0123abcd", "0123abcd"), ("", "7.7.7")])
def test_the_figures_name_their_commit_or_else_their_version(tmp_path, commit, named):
    made = document("work", [record("work")])
    save(made | {"versions": made["versions"] | {"qunfs": "7.7.7", "commit": commit}}, tmp_path / "work.json")
    top = checkout(tmp_path / "top", "machine")
    assert build_figures(tmp_path, "--root", top).returncode == 0
    assert re.findall(r"0123abcd|7\.7\.7", (top / "README.md").read_text()) == [named]


@pytest.mark.parametrize(("unix", "shown"), [(1, "`run-work`"), (0, "`QUNFS_TCP=1 run-work`")], ids=["unix", "tcp"])
def test_a_table_of_the_manual_has_its_command(tmp_path, unix, shown):
    top = checkout(tmp_path / "top", "work")
    manual = Path(shutil.copy(top / "README.md", top / "docs/reference/paper.md"))
    size = {"durability": "sync", "contents": "local", "entries": 10, "files": 1, "transactions": 10}
    made = document("work", [record("work", parts=[], unix_connections=unix, **size)])
    save(made | {"command": "run-work"}, tmp_path / "work.json")
    assert build_figures(tmp_path, "--root", top).returncode == 0
    assert [shown in page.read_text() for page in (manual, top / "README.md")] == [True, False]


def test_each_machine_is_named_once_and_a_new_run_replaces_all_results(tmp_path):
    top = checkout(tmp_path / "top", "machine")
    (kept := top / "docs/figures").mkdir()
    parts = {tmp_path / "work": "aaaa", tmp_path / "reading": "aaaa", tmp_path / "mounts": "bbbb"}
    for stem, processor in (parts | {kept / "room": "cccc"}).items():
        made = document(stem.name, [record(stem.name)])
        save(made | {"machine": made["machine"] | {"processor": processor}}, stem.with_suffix(".json"))
    assert build_figures(tmp_path, "--root", top).returncode == 0
    assert re.findall("aaaa|bbbb|cccc", (top / "README.md").read_text()) == ["aaaa", "bbbb"]
    assert {path.stem for path in kept.iterdir()} == {"work", "reading", "mounts"}


@pytest.mark.long
@pytest.mark.parametrize("disturbed", [True, False])
def test_postmark_is_shown_with_the_added_time_and_beside_the_paper(tmp_path, disturbed):
    same = {"files": 1, "transactions": 10, "client_cpu_us_per_op": 2000, "server_cpu_us_per_op": 700}
    runs = [record("postmark", b, rate, n=5 * b + 1, disturbed=disturbed, **same) for b, rate in ((0, 400), (2, 100))]
    save(document("postmark", runs), tmp_path / "postmark.json")
    top = checkout(tmp_path / "top", "postmark", "postmark-plot", "added")
    assert build_figures(tmp_path, "--root", top).returncode == 0
    page = (top / "README.md").read_text()
    assert "| 100 | 7.5 ms |" in page
    assert "| 7.5 ms | 2.1 ms |" in page
    assert [(top / path).exists() for path in re.findall(r"\((\S+\.svg)\)", page)] == [True]
    assert ("Other programs" in page) == disturbed


def test_the_comparison_with_pbft_states_losses_and_wins(tmp_path):
    runs = [record("counter", 1, 400), record("pbft", 1, 800), record("counter", 5, 300), record("pbft", 5, 100)]
    save(document("counter", runs), tmp_path / "counter.json")
    top = checkout(tmp_path / "top", "pbft")
    assert build_figures(tmp_path, "--root", top).returncode == 0
    page = (top / "README.md").read_text()
    assert re.findall(r"(\S+) times (\w+)", page) == [*[("2.0", "slower"), ("3.0", "faster")] * 2, ("4.1", "faster")]
    assert re.findall(r"(\d+)%", page) == [*["75", "12"] * 2, "64", "17"]


def test_attacks_are_marked_when_the_run_without_attackers_was_disturbed(tmp_path):
    same = {"goodput_share": 1, "latency_us": {"max": 1}}
    runs = [
        record("attack", variant=variant, work=work, attackers=count, disturbed=not count, **same)
        for variant, count in (("none", 0), ("barriers", 1))
        for work in ATTACKED
    ]
    save(document("attack", runs), tmp_path / "attack.json")
    top = checkout(tmp_path / "top", "attack")
    assert build_figures(tmp_path, "--root", top).returncode == 0
    assert "by 1 client \\* |" in (top / "README.md").read_text()


def test_the_cost_of_faults_is_told_in_the_words_of_the_report(tmp_path):
    records = [record("postmark", 1), record("postmark", 1, 80, fault="dead")]
    made = document("levels", [one | {"runs": one["runs"] * 2} for one in records])
    save(made, tmp_path / "levels.json")
    top = checkout(tmp_path / "top", "levels")
    assert build_figures(tmp_path, "--root", top).returncode == 0
    assert re.findall(r"\d+%", (top / "README.md").read_text()) == ["80%"]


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
    save(document("work", made), tmp_path / "reading.json")
    save(document("work", [record("work", entries=10)]), tmp_path / "work.json")
    top = checkout(tmp_path / "top", "reading", "stale")
    assert build_figures(tmp_path, "--root", top).returncode == 0
    page = (top / "README.md").read_text()
    assert re.findall(r" in (\d+) of 60", page) == ["5", "57", "52", "0"]
    assert "copies | 3.00 | 1.0 | 4.00 |\n| MooseFS, three copies | 3.00 | 0.60 | 4.00 |\n" in page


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
        for load in (("create", 1), ("create", 3), ("lock", 1), ("lock", 3), ("lock-pause", 3))
        for each in (one("fuse", 1, *load, share_of_glusterfs=0.5), one("glusterfs", None, *load, rival=True))
    ]
    made = document("creates", runs)
    save(made | {"machine": made["machine"] | {"processors": 999}}, tmp_path / "mounts.json")
    ended = build_figures(tmp_path, "--keep", "--root", top)
    assert ended.returncode == 0, ended.stderr
    assert {path.name for path in kept.iterdir()} == {"work.json", "mounts.json"}
    page = (top / "README.md").read_text()
    assert re.findall(r"\| locks: [^|]*\| (.*) \|", page) == ["300 | 200 | 7 | 0.50", "300 | 200 | 7 | 1.0"]
    assert page.count("| locks with pauses: ") == 2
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
    assert "| qunfs, replicated contents, `-o writeback`" in page
    results = json.loads((tmp_path / "out/work.json").read_text())["results"]
    assert {one["unix_connections"] for one in results if one["b"] is not None} == {0}
