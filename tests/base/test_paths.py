"""Logs are private."""

import os
from pathlib import Path

import pytest

from qunfs.base import paths
from qunfs.protocol.model.errors import LocalError


def _modes(folder: Path) -> dict[str, int]:
    return {path.name: path.stat().st_mode & 0o777 for path in (folder, *folder.iterdir())}


def test_new_old_and_rotated_logs_are_private(tmp_path: Path) -> None:
    logs = tmp_path / "log"
    logs.mkdir()
    logs.chmod(0o755)
    old = ["server-1.log", "mount-m.log.1", "upkeep.log.2.gz"]
    for name in old:
        (logs / name).touch()
        (logs / name).chmod(0o644)
    paths.open_log(logs / "server-0.log").close()
    assert _modes(logs) == {"log": 0o700, **dict.fromkeys(["server-0.log", *old], 0o600)}


def test_a_shared_log_directory_keeps_its_mode_and_its_other_files(tmp_path: Path) -> None:
    shared = tmp_path / "shared"
    shared.mkdir()
    shared.chmod(0o755)
    for name in ("syslog", "server-0.log.1"):
        (shared / name).touch()
        (shared / name).chmod(0o644)
    (shared / "mount-m.log").symlink_to("syslog")
    (tmp_path / "log").symlink_to(shared)
    paths.open_log(tmp_path / "log/server-0.log").close()
    untouched = {"shared": 0o755, "syslog": 0o644, "mount-m.log": 0o644}
    assert _modes(shared) == {"server-0.log": 0o600, "server-0.log.1": 0o600, **untouched}


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_does_not_log_where_a_user_has_linked_the_directory(tmp_path: Path) -> None:
    for name in ("c", "roots"):
        (tmp_path / name).mkdir()
    os.chown(tmp_path / "c", 1234, 1234)
    (tmp_path / "c/log").symlink_to(tmp_path / "roots")
    with pytest.raises(LocalError):
        paths.open_log(tmp_path / "c/log/server-0.log")
    assert not any((tmp_path / "roots").iterdir())
