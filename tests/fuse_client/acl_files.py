"""Files with ACLs, and checks of who may read them."""

import os
import subprocess

from tests.support.acls import ACCESS, SHARED, encode

NAMED = 2000
USER = 61001
GROUP = 62000
REVOKED = SHARED.replace("2000", "2001")
"""An ACL with the same mode as SHARED."""


def shell(command, where, user=0):
    options = {"user": user, "group": user, "extra_groups": [], "umask": 0o22, "stdout": subprocess.PIPE}
    return subprocess.run(["bash", "-ec", command], cwd=where, check=True, text=True, **options).stdout


def may_read(path):
    return shell(f"test -r {path} && echo yes || true", "/", NAMED) == "yes\n"


def shared_file(path):
    path.write_text("text")
    os.setxattr(path, ACCESS, encode(SHARED))
