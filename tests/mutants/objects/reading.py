"""Opens that use too old an answer."""

from qunfs.client.vfs import inodes
from qunfs.objects import attributes, permissions, xattr
from tests.mutants.mutant import mutant
from tests.mutants.patching import returns, wrap

WHERE = "docs/internals/file-layer.md, reading"
TESTS = "tests/fuse_client/test_reading.py"
AHEAD = "docs/internals/file-layer.md, fetching ahead"
TRUSTED = "tests/fuse_client/test_xattr_caching.py::test_trusted_attributes_are_hidden_from_users_but_not_from_root"


@mutant("GETATTR gives the root only to readers", WHERE, f"{TESTS}::test_only_readers_get_a_root_with_the_attributes")
def getattr_gives_everybody_the_root() -> None:
    """Any client reads any file that it can look up."""
    returns(permissions.may_have_root, True, inside=attributes._visible_root)


@mutant("a cached root belongs to one ctime", WHERE, f"{TESTS}::test_a_root_is_not_used_with_newer_attributes")
def roots_outlive_their_ctime() -> None:
    """An open reads old bytes under new attributes."""

    def root_of(real, table, seen, who):
        cached = table.use(seen.fileid).root
        return real(table, seen._replace(ctime=cached[0]) if cached else seen, who)

    wrap(inodes.Inodes.root_of, root_of)


@mutant("GETATTR does not reveal trusted attributes", AHEAD, TRUSTED)
def getattr_counts_trusted_attributes_for_everybody() -> None:
    """Any user learns that a file has an extended attribute in ``trusted.``."""
    returns(permissions.is_superuser, True, inside=xattr.has_xattrs)


@mutant("what a user cannot list, root may", AHEAD, TRUSTED)
def root_believes_a_users_flag() -> None:
    """A copy by root drops ``trusted.`` attributes."""
    returns(permissions.is_superuser, True, inside=inodes.Inodes.cache_no_xattrs)
