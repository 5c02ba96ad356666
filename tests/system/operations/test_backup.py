"""The guide's commands that copy replicated contents from a snapshot, and restore them into a new cluster."""

import os
import re
import shutil
import stat
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.clusters import mounted, up
from tests.support.private_network import GUIDES
from tests.support.programs import TIMEOUT_S, done, needs, needs_fuse, qunfs

pytestmark = [
    pytest.mark.long,
    needs_fuse,
    needs("rsync", "setfacl", "setfattr"),
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root"),
]

TREE = r"""
mkdir -p home/ann/empty shared
echo secret >home/ann/letter; ln home/ann/letter shared/letter; ln -s ../nowhere home/ann/link
head -c 700000 /dev/urandom >large; truncate -s 20M sparse; echo end >>sparse
echo plan >teams/ann/plan; ln teams/ann/plan teams/ann/again
mkfifo fifo; mknod null c 1 3; touch "$(printf 'odd\377 name')" removed program
chown -hR 1234:5678 home/ann program; chmod 600 home/ann/letter; chmod 4755 program; chmod 1777 shared
setfacl -m u:2000:r home/ann/letter; setfacl -m g:3000:rwx -dm u:2000:rw shared; echo new >shared/inherited
setfattr -n user.colour -v blue home/ann/letter home/ann; setfattr -n trusted.mark -v 0x00ff large
setfattr -n user.top -v yes .; chmod 751 .
"""
CHANGES = "rm removed; echo more >>home/ann/letter; setfacl -m u:2001:r large; setfattr -x user.colour home/ann"


def shell(script, directory):
    environment = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    subprocess.run(["bash", "-ec", script], cwd=directory, env=environment, check=True, timeout=TIMEOUT_S)


def described(top):
    """Map each path to its attributes, extended attributes (which include ACLs), contents and hard links."""
    found = {}
    names = {}
    for path in [top, *sorted(top.rglob("*"))]:
        name = str(path.relative_to(top))
        of = path.lstat()
        links = names.setdefault(of.st_ino, [])
        links.append(name)
        keys = os.listxattr(path, follow_symlinks=False)
        found[name] = {
            "attributes": (of.st_mode, of.st_uid, of.st_gid, of.st_rdev, of.st_mtime_ns // 10**9),
            "xattrs": {key: os.getxattr(path, key, follow_symlinks=False) for key in keys},
            "contents": path.read_bytes() if stat.S_ISREG(of.st_mode) else path.is_symlink() and path.readlink(),
            "links": links,
        }
    return found


def test_a_copy_of_a_snapshot_restores_the_whole_tree_without_the_old_cluster(tmp_path):
    section = (GUIDES / "backup.md").read_text().partition("## Copy the files")[2].partition("\n## Dumps")[0]
    back_up, restore = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
    create, _, copy_back = restore.partition("\n")
    old = tmp_path / "c"
    new = tmp_path / "d"

    done("init", old, "--contents", "replicated")
    with up(old), ExitStack() as stack:
        stack.callback(qunfs, "umount", "-z", tmp_path / "old")
        done("client", "add", old, "ann", "--volume", "/teams/ann")
        live = stack.enter_context(mounted(old, tmp_path / "live"))
        for script in (TREE, CHANGES):
            shell(script, live)
            shell(back_up, tmp_path)
        expected = described(live)
    shutil.rmtree(old)
    with pytest.raises(subprocess.CalledProcessError):  # A failed mount must not empty the backup.
        shell(f"set +e\n{back_up}", tmp_path)
    assert expected["shared/letter"]["links"] == ["home/ann/letter", "shared/letter"]
    assert expected["shared/letter"]["xattrs"].keys() == {"user.colour", "system.posix_acl_access"}
    assert "system.posix_acl_default" in expected["shared"]["xattrs"]

    with ExitStack() as stack:
        stack.callback(qunfs, "down", new)
        stack.callback(qunfs, "umount", "-z", tmp_path / "new")
        shell(create, tmp_path)
        done("client", "add", new, "ann", "--volume", "/teams/ann")
        shell(copy_back, tmp_path)
        with mounted(new, tmp_path / "check", "--client", "client-2", "-o", "attr_timeout=0") as restored:
            # As the guide says, rsync needs a second run for a sticky directory's ACL, also on ext4.
            assert described(restored) | {"shared": expected["shared"]} == expected
            shell(copy_back, tmp_path)
            assert described(restored) == expected
            assert (restored / "sparse").stat().st_blocks * 512 < 1 << 20
        with mounted(new, tmp_path / "ann", "--client", "ann") as volume:
            assert (volume / "plan").read_text() == "plan\n"
        done("fsck", new)
