"""Each alert is silent on a healthy cluster, and fires alone on its own fault, but not at once."""

import json
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

from qunfs import cluster
from qunfs.admin.health.codes import FAULT, Code
from qunfs.admin.health.stop_safety import faults_left
from tests.support.health_views import CASES, view_of
from tests.support.prometheus import MONITORING, PROGRAMS

pytestmark = pytest.mark.long


RULES = MONITORING / "alerts.yml"
OF_REPLICAS = {
    "up": "1",
    "qunfs_replica_ready": "1",
    "qunfs_replica_cluster_size": "6",
    "qunfs_replica_faults_tolerated": "1",
    "qunfs_replica_unnoted": "0",
    "qunfs_replica_in_drill": "0",
    "qunfs_replica_disk_full": "0",
    "qunfs_replica_disk_nearly_full": "0",
    "qunfs_replica_lacks_data": "0",
    "qunfs_replica_lacks_registers": "0",
    "qunfs_replica_files_deleted": "0",
    "qunfs_replica_damaged_objects": "0",
    "qunfs_replica_repairs_since_empty": "0",
    "qunfs_replica_clock_seconds": "2+60",
    "qunfs_replica_config_version": "2",
    "qunfs_replica_protocol": "12",
    "qunfs_replica_newest_protocol": "12",
    "qunfs_blocks_up": "1",
    "qunfs_blocks_losses": "0",
    "qunfs_blocks_free_bytes": "11",
    "qunfs_blocks_capacity_bytes": "100",
}
OF_MOUNTS = {
    "up": "1",
    "qunfs_client_waiting": "0",
    "qunfs_client_folder_full": "0",
    "qunfs_client_refused_updates_total": "3",
}
OF_UPKEEP = {"qunfs_upkeep_failing": "0", "qunfs_upkeep_late": "0"}
OF_MOUNTS_BY_SERVER = {"qunfs_client_reaches": "1", "qunfs_client_evidence": "1"}
"""Healthy values; ``a+b`` grows by b each minute."""
FAULTS = [
    ("", "no series", ""),
    ("ReplicaDown", "^up.*host0", "0"),
    ("ReplicaDown TooManyFaults", "^up.*replicas", "0"),
    ("ReplicaLearning", "ready.*host0", "0"),
    ("ReplicaLearning TooManyFaults", "ready.*host[01]", "0"),
    ("LinkBroken", 'replica_reaches.*peer="1"', "0"),
    ("", 'replica_reaches.*peer="6"', "0"),  # which has no page
    ("ReplicaUnnoted", "unnoted.*host0", "1"),
    ("DiskFull", "disk_full.*host0", "1"),
    ("DiskFull DataDamaged TooManyFaults", "disk_full.*host0|damaged.*host1", "1"),
    ("DiskFull TooManyFaults", "disk_full.*host0|in_drill.*host1", "1"),
    ("DiskNearlyFull", "nearly_full.*host0", "1"),
    ("DataMissing", "lacks_data.*host0", "1"),
    ("DataDeleted", "deleted.*host0", "1"),
    ("DataDeleted TooManyFaults", "deleted.*host[01]", "1"),
    ("DataDamaged", "damaged.*host0", "1"),
    ("DataRepaired", "since_empty.*host[01]", "1"),
    ("ClockOff", "clock.*host0", "-40+60"),
    ("OlderConfiguration", "version.*host0", "1"),
    ("BlockServerDown", "blocks_up.*host0", "0"),
    ("BlocksNearlyFull", "free.*host0", "9"),
    ("BlocksLost", "losses.*host0", "1"),
    ("UpkeepFailed", "upkeep_failing", "1"),
    ("UpkeepLate", "upkeep_late", "1"),
    ("UpkeepMissing", "^qunfs_upkeep", "_"),
    ("MountDown", "^up.*mounts", "0"),
    ("MountWaiting", "waiting", "1"),
    ("FolderFull", "folder_full", "1"),
    ("ReplicaUnreached", 'client_reaches.*server="0"', "0"),
    ("UpdatesRefused", "refused", "0 0 1"),
    ("ServerLies", 'evidence.*server="0"', "2"),
]
"""The alerts, a pattern for the series that differ, and their values."""
CAUSES = {
    "REPLICA_DOWN": ("host0", "_"),
    "REPLICA_STARTING": ("ready.*host0", "0"),
    "REPLICA_REBUILDING": ("ready.*host0", "0"),
    "DATA_MISSING": ("ready.*host0", "0"),
    "REGISTERS_MISSING": ("registers.*host0", "1"),
    "START_UNACKNOWLEDGED": ("unnoted.*host0", "1"),
    "DISK_FULL": ("disk_full.*host0", "1"),
    "DISK_SPACE_LOW": ("nearly_full.*host0", "1"),
    "DATA_DELETED": ("deleted.*host0", "1"),
    "DATA_DAMAGED": ("damaged.*host0", "1"),
    "DATA_REPAIRED": ("since_empty.*host0", "1"),
    "CLOCK_WRONG": ("clock.*host0", "3600+60"),
    "CLOCK_SKEWED": ("clock.*host0", "60+60"),
    "LINK_BROKEN": ('replica_reaches.*peer="1"', "0"),
    "TYPE_MISSING": ("has_type.*host0", "_"),
    "TYPES_DIFFER": ("has_type.*host[01]", "_"),
    "CLIENT_CUT_OFF": ("programs.*host0", "1"),
    "SERVER_LIES": ('evidence.*server="0"', "2"),
    "SERVER_IN_DRILL": ("in_drill.*host0", "1"),
    "CONFIG_OUTDATED": ("version.*host0", "1"),
    "BLOCK_SERVER_DOWN": ("blocks_up.*host0", "0"),
    "BLOCKS_LOST": ("losses.*host0", "1"),
}
"""For a problem of ``qunfs status``, a pattern for the series that show it, and their values."""


def healthy() -> dict[str, str]:
    mount = 'job="qunfs-mounts",instance="laptop",client="c",mount="/m"'
    pages = {mount: OF_MOUNTS, 'job="qunfs-upkeep",instance="admin",task="gc"': OF_UPKEEP}
    for server in range(6):
        replica = f'job="qunfs-replicas",instance="host{server}",server="{server}"'
        pages[replica] = OF_REPLICAS
        pages[f'{replica},type="tally:1"'] = {"qunfs_replica_has_type": "1"}
        pages[f'{replica},client="c"'] = {"qunfs_replica_programs_min": "2", "qunfs_replica_programs_max": "2"}
        pages[f'{mount},server="{server}"'] = OF_MOUNTS_BY_SERVER
    for peer in (1, 6):
        pages[f'job="qunfs-replicas",instance="host0",server="0",peer="{peer}"'] = {"qunfs_replica_reaches": "1"}
    return {f'{name}{{filesystem="f",{labels}}}': page[name] for labels, page in pages.items() for name in page}


def firing(at: str, alerts: str) -> dict[str, Any]:
    samples = [{"labels": f'{{alertname="Qunfs{name}"}}', "value": 1} for name in alerts.split()]
    return {"expr": 'max by (alertname) (ALERTS{alertstate="firing"})', "eval_time": at, "exp_samples": samples}


def case(alerts: str, pattern: str, faulty: str) -> dict[str, Any]:
    values = {name: faulty if re.search(pattern, name) else usual for name, usual in healthy().items()}
    series = [{"series": name, "values": f"{value}x32"} for name, value in values.items()]
    return {"interval": "1m", "input_series": series, "promql_expr_test": [firing("0m", ""), firing("31m", alerts)]}


def evaluate(cases: list[dict[str, Any]], folder: Path) -> None:
    if not (PROGRAMS / "promtool").exists():
        pytest.skip("needs Prometheus: scripts/setup --for-tests")
    (folder / "cases").write_text(json.dumps({"rule_files": [str(RULES)], "tests": cases}))
    subprocess.run([PROGRAMS / "promtool", "test", "rules", folder / "cases"], check=True)


def test_each_alert_fires_on_its_fault(tmp_path: Path) -> None:
    expected = {name for alerts, _, _ in FAULTS for name in alerts.split()} | {"UpgradeUnfinished"}
    assert expected == set(re.findall(r"alert: Qunfs(\w+)", RULES.read_text()))
    evaluate([case(*one) for one in FAULTS], tmp_path)


def test_each_alert_fires_on_a_fault_that_is_there_at_the_first_scrape(tmp_path: Path) -> None:
    cases = []
    for alerts, pattern, faulty in FAULTS:
        one = case(alerts, pattern, faulty.split()[-1] if faulty else "")
        for series in one["input_series"]:
            if "_total" in series["series"] and not re.search(pattern, series["series"]):
                series["values"] = "0x32"
        cases.append(one | {"promql_expr_test": [firing("31m" if "Learning" in alerts else "20m", alerts)]})
    evaluate(cases, tmp_path)


def test_the_dashboard_counts_faults_as_status_does(tmp_path: Path) -> None:
    only_seen_by_asking = {"NAME_LOOKUP_FAILED", "BLOCK_SERVER_FAILING"}
    assert {code.name for code in Code if code.impact & FAULT} - set(CAUSES) == only_seen_by_asking
    made = cluster.create(tmp_path / "c", b=1, clients=1, contents="replicated")
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    (query,) = [panel["targets"][0]["expr"] for panel in panels if panel["title"] == "Further faults tolerated"]
    cases = []
    for code, series in CAUSES.items():
        samples = [{"labels": "{}", "value": faults_left(view_of(made, **CASES[code]))}]
        expression = f"clamp_min(sum({query.replace('$filesystem', 'f')}), 0)"
        asked = {"expr": expression, "eval_time": "2m", "exp_samples": samples}
        cases.append(case("", *series) | {"name": code, "promql_expr_test": [asked]})
    evaluate(cases, tmp_path)


def test_the_dashboard_shows_no_spare_fault_while_a_client_misses_a_server(tmp_path: Path) -> None:
    cases = []
    for pattern, left in (("programs.*host0", 0), ("ready.*host0", 1)):
        story = case("", pattern, "0")
        for series in story["input_series"]:
            if series["series"].startswith("qunfs_replica_faults_tolerated"):
                series["values"] = "2x9"
        samples = [{"labels": "{}", "value": left}]
        asked = {"expr": "sum(qunfs:further_faults_tolerated)", "eval_time": "2m", "exp_samples": samples}
        cases.append(story | {"name": pattern, "promql_expr_test": [asked]})
    evaluate(cases, tmp_path)


def test_an_upgrade_may_take_a_day(tmp_path: Path) -> None:
    def story(protocol: str, alerts: str) -> dict[str, Any]:
        values = {
            'qunfs_replica_protocol{filesystem="f",server="0"}': protocol,
            'qunfs_replica_newest_protocol{filesystem="f",server="0"}': "12x400",
            'qunfs_replica_newest_protocol{filesystem="f",server="1"}': "13x400",
        }
        series = [{"series": name, "values": one} for name, one in values.items()]
        asked = [firing("23h", ""), firing("25h", alerts)]
        return {"interval": "4m", "input_series": series, "promql_expr_test": asked}

    evaluate([story("12x400", "UpgradeUnfinished"), story("12x300 13x100", "")], tmp_path)


def test_refusals_at_the_start_of_a_mount_are_told_once(tmp_path: Path) -> None:
    def story(refused: str, started: str, alerts: str) -> dict[str, Any]:
        values = {"qunfs_client_refused_updates_total": refused, "process_start_time_seconds": started}
        series = [{"series": f'{name}{{job="j",instance="i"}}', "values": one} for name, one in values.items()]
        asked = [firing("99m", ""), firing("110m", alerts), firing("135m", ""), firing("190m", "")]
        return {"interval": "1m", "input_series": series, "promql_expr_test": asked}

    cases = [
        story("_x100 2x100", "_x100 7x100", "UpdatesRefused"),
        story("_x100 2 stale", "_x100 7 stale", "UpdatesRefused"),  # unmounted at once
        story("2x200", "7x100 8x100", "UpdatesRefused"),  # as many as the last mount had
        story("2x100 stale _x3 2x100", "7x100 stale _x3 7x100", ""),  # only scrapes have failed
        story("2x100 0x100", "7x100 8x100", ""),
    ]
    evaluate(cases, tmp_path)
