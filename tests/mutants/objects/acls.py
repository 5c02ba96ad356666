"""Broken POSIX ACLs."""

import copy

from qunfs.objects import acl, naming, permissions, revocations, state, unlinked_files, xattr
from qunfs.objects.invocation import Node
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "qunfs/objects/acl.py"
TESTS = "tests/objects/test_acl.py"


def _altered(original: state.Attributes, **changes: object) -> state.Attributes:
    altered = copy.copy(original)
    for name, value in changes.items():
        setattr(altered, name, value)
    return altered


def _touch_without_ctime(real, node: Node, now: int) -> None:
    ctime = node.attributes.ctime
    real(node, now)
    node.attributes.ctime = ctime


@mutant("ACLs are validated", WHERE, f"{TESTS}::test_only_valid_acls_are_parsed")
def acls_are_not_validated() -> None:
    """Any bytes are stored as an ACL."""
    replace(acl.parse, lambda value: value[4:])


@mutant("ACLs are small", WHERE, f"{TESTS}::test_the_protocol_limits_the_entries")
def acls_may_be_longer() -> None:
    """An ACL may have one entry too many."""
    acl.ENTRIES_MAX += 1


@mutant("long ACLs need protocol 19", WHERE, f"{TESTS}::test_the_protocol_limits_the_entries")
def old_protocols_take_long_acls() -> None:
    """A replica stores an ACL that its peers of the previous release refuse."""
    returns(acl.needs_long_acls, False)


@mutant("the owner sets ACLs", WHERE, f"{TESTS}::test_only_the_owner_sets_acls_and_anyone_reads_them")
def anyone_sets_acls() -> None:
    """Any user may change an ACL."""
    returns(permissions.is_owner, True, inside=xattr.set_acl)


@mutant("an ACL changes ctime", WHERE, f"{TESTS}::test_xattr_calls_answer_as_on_linux")
def acls_leave_ctime() -> None:
    """Setting an ACL leaves ctime, so caches keep the old one."""
    wrap(Node.touch, _touch_without_ctime, inside=xattr.setxattr)


@mutant("only directories have defaults", WHERE, f"{TESTS}::test_xattr_calls_answer_as_on_linux")
def files_take_default_acls() -> None:
    """A regular file accepts a default ACL."""
    returns(state.Attributes.is_directory, True, inside=xattr.set_acl)


@mutant("the mask limits entries", WHERE, f"{TESTS}::test_chmod_sets_the_mask")
def the_acl_mask_is_ignored() -> None:
    """A named user keeps the rights that chmod has taken away."""
    wrap(acl.granted_by, lambda real, entries, mode, *rest: real(entries, mode | 0o070, *rest))


@mutant("groups do not add up", WHERE, f"{TESTS}::test_groups_do_not_add_up")
def acl_groups_add_up() -> None:
    """One group's right to write and another's right to search suffice to create a file."""
    wrap(acl.granted_by, lambda real, *arguments: real(*arguments[:-1], 0))


@mutant("replicas inherit", WHERE, f"{TESTS}::test_new_objects_inherit_the_default_acl")
def acls_are_not_inherited() -> None:
    """A new object gets the default ACL's mode without its entries."""
    wrap(acl.inherit, lambda real, default, mode: (real(default, mode)[0], b""))


@mutant("defaults override the umask", WHERE, f"{TESTS}::test_a_default_acl_overrides_the_umask")
def the_umask_limits_default_acls() -> None:
    """The umask applies even under a default ACL."""
    wrap(acl.inherit, lambda real, default, mode: real(default, mode & 0o7777))


@mutant(
    "exclusive creations inherit",
    WHERE,
    f"{TESTS}::test_a_default_acl_limits_the_mode_that_completes_an_exclusive_create",
)
def exclusive_creations_escape_default_acls() -> None:
    """A file that an NFS client creates with O_EXCL gets rights that the default ACL denies."""
    returns(acl.split, (0o777, b""), inside=naming.create)


@mutant("outsiders lose set-gid", WHERE, f"{TESTS}::test_an_owner_outside_the_group_loses_set_gid")
def acls_keep_set_gid() -> None:
    """An owner outside the file's group makes a set-gid file executable with an ACL."""
    returns(permissions.in_group, True, inside=xattr.set_acl)


@mutant("root hashes follow the ACL", WHERE, f"{TESTS}::test_root_hashes_follow_the_acl")
def root_hashes_ignore_acls() -> None:
    """The mode alone decides who gets a root hash."""
    wrap(permissions.may_have_root, lambda real, found, who: real(_altered(found, acl=b""), who))


@mutant("locks follow the ACL", WHERE, f"{TESTS}::test_locks_follow_the_acl[named]")
def locks_ignore_acls() -> None:
    """The mode alone decides who may lock."""
    wrap(revocations.door_of, lambda real, access, who: real(access[: state.ACCESS.size], who))


@mutant("removed files keep their ACL", WHERE, f"{TESTS}::test_locks_follow_the_acl[removed]")
def removed_files_lose_acls() -> None:
    """The mode alone decides who may lock a removed file."""
    wrap(
        unlinked_files.end_unless_claimed, lambda real, view, now, access: real(view, now, access[: state.ACCESS.size])
    )


@mutant("only the owner evicts", WHERE, f"{TESTS}::test_only_the_owner_evicts_revocations")
def acl_users_evict_revocations() -> None:
    """A user whom an ACL admits evicts revocations, which no guard then notices."""
    wrap(revocations.door_of, lambda real, *given: real(*given) or b"o", inside=revocations.note_revocation)


@mutant("the mask is no group", WHERE, f"{TESTS}::test_only_the_owner_evicts_revocations")
def guards_take_the_mask_for_the_group() -> None:
    """The owning group of a file with an ACL evicts revocations."""
    replace(revocations._shortened, lambda access: access[: state.ACCESS.size])


@mutant("a mere mode is not stored", WHERE, f"{TESTS}::test_an_object_without_an_acl_keeps_its_rows")
def minimal_acls_are_stored() -> None:
    """An ACL that says no more than the mode takes space."""
    wrap(acl.split, lambda real, entries: (real(entries)[0], acl.with_mode(entries, 0)))
