"""Mount namespaces that do not disturb the tests that run beside them."""

_DROP_FUSE_MOUNTS = "umount --all --types fuse,fuse.qunfs --lazy --internal-only --no-canonicalize --no-mtab"
"""A copy of another test's mount would keep its process alive after that test has unmounted it."""


def with_own_mounts(script: str, *unshare_options: str) -> list[str]:
    """The command that runs a shell script in a new mount namespace.  Further words become $0, $1 and so on."""
    script = f"{_DROP_FUSE_MOUNTS} 2>/dev/null || true\n{script}"
    return ["unshare", "--mount", "--propagation=private", *unshare_options, "sh", "-ec", script]
