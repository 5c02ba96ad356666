"""Which mount a path leads into, judged by a made-up mount table."""

from pathlib import Path

import pytest

from qunfs.host import mount_table


@pytest.fixture(autouse=True)
def table(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    rows = [
        f"40 25 0:40 / {tmp_path}/m rw shared:2 - fuse.qunfs qunfs rw,user_id=7",
        f"41 40 0:41 / {tmp_path}/m/x/m rw - fuse.qunfs qunfs rw,user_id=0",
        f"42 40 0:42 / {tmp_path}/m/disk rw - tmpfs tmpfs rw",
        f"43 25 0:40 /home {tmp_path}/bind rw - fuse.qunfs qunfs rw,user_id=7",
        f"44 25 0:44 / {tmp_path}/covered/m rw - fuse.qunfs qunfs rw,user_id=0",
        f"45 25 0:45 / {tmp_path}/covered rw - tmpfs  rw",
        f"47 46 0:47 / {tmp_path}/twice rw - fuse.qunfs qunfs rw,user_id=0",
        f"46 25 0:46 / {tmp_path}/twice rw - autofs systemd-1 rw",
        "25 1 254:0 / / rw shared:1 - ext4 /dev/vda rw",
    ]
    (tmp_path / "mountinfo").write_text("".join(f"{row}\n" for row in rows))
    monkeypatch.setattr(mount_table, "MOUNTINFO", tmp_path / "mountinfo")
    (tmp_path / "m").mkdir()
    (tmp_path / "m/stored").symlink_to("/")
    (tmp_path / "link").symlink_to("m/x")
    (tmp_path / "absolute").symlink_to(tmp_path / "bind")
    (tmp_path / "loop").symlink_to("loop")
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    ("typed", "device", "resolved"),
    [
        ("m/", "0:40", "m"),
        ("m/x/m/f", "0:41", "m/x/m/f"),
        ("m/x/m/../f", "0:40", "m/x/f"),
        ("m/disk/f", "0:42", "m/disk/f"),
        ("m/stored", "0:40", "m/stored"),
        ("m/../bind/f", "0:40", "bind/f"),
        ("link/m", "0:41", "m/x/m"),
        ("link/..", "0:40", "m"),
        ("absolute/f", "0:40", "bind/f"),
        ("covered/m", "0:45", "covered/m"),
        ("twice", "0:47", "twice"),
        ("loop", "254:0", "loop"),
    ],
)
def test_a_path_leads_into_the_innermost_visible_mount(tmp_path: Path, typed: str, device: str, resolved: str) -> None:
    place = mount_table.place_of(Path(typed))
    assert (place.mount.device, place.path) == (device, tmp_path / resolved)


def test_a_device_is_named_by_its_first_mount_point_or_else_by_a_whole_mount(tmp_path: Path) -> None:
    assert mount_table.point_of("0:40", tmp_path / "bind").id == 43
    assert mount_table.point_of("0:40", tmp_path / "renamed").id == 40
    assert mount_table.point_of("0:42", tmp_path / "m/disk") is None


def test_only_the_user_who_mounted_or_root_can_be_a_mounts_process() -> None:
    mount = mount_table.place_of(Path("m")).mount
    assert [uid for uid in (0, 7, 70) if mount.is_made_by(uid)] == [0, 7]
