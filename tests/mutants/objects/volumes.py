"""Broken confinement to volumes."""

from dataclasses import replace as changed

from qunfs.cluster import register_rights
from qunfs.nfs import types
from qunfs.objects import (
    dump_loading,
    naming,
    permissions,
    rename,
    revocations,
    state,
    unlinked_files,
    volumes,
)
from qunfs.objects.directory import Directory
from qunfs.objects.ids import is_valid
from qunfs.protocol.model import private_ids
from qunfs.protocol.model.messages import Status, UpdateReply
from qunfs.protocol.model.methods import FINAL_KEY
from qunfs.protocol.replica import admission
from qunfs.protocol.replica.queries import Reader
from qunfs.protocol.replica.state_machine import Replica
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap
from tests.mutants.replica._arguments import Altered

WHERE = "docs/internals/sharing.md, volumes"
TESTS = "tests/protocol/adversaries/test_volumes.py"


@mutant("no methods for admins", WHERE, f"{TESTS}::test_methods_for_admins_are_refused_even_inside")
def confined_clients_have_all_methods() -> None:
    """A confined client may call the methods of fsck and load."""
    returns(volumes.is_open_to_confined, True)


@mutant("members are checked", WHERE, f"{TESTS}::test_methods_for_admins_are_refused_even_inside")
def members_are_not_confined() -> None:
    """A group carries a forbidden method."""
    wrap(volumes._stays_within, lambda real, volume, call, views: real(volume, Altered(call, members=()), views))


@mutant("updates stay inside", WHERE, f"{TESTS}::test_objects_outside_are_neither_read_nor_changed")
def updates_are_not_confined() -> None:
    """A confined client changes any file."""
    returns(admission.leaves_volume, False, inside=Replica._method)


@mutant("queries stay inside", WHERE, f"{TESTS}::test_objects_outside_are_neither_read_nor_changed")
def queries_are_not_confined() -> None:
    """A confined client reads any file."""
    returns(admission.leaves_volume, False, inside=Reader._answer_item)


@mutant("every object is checked", WHERE, f"{TESTS}::test_one_object_outside_is_enough_for_a_refusal")
def only_the_session_object_is_confined() -> None:
    """A confined client renames its top directory."""
    wrap(volumes._stays_within, lambda real, volume, call, views: real(volume, call, {call.home: views[call.home]}))


@mutant("LOOKUP's child is checked", WHERE, f"{TESTS}::test_lookup_brings_no_attributes_from_outside")
def followed_queries_are_not_confined() -> None:
    """LOOKUP returns the attributes of the volume's parent."""
    returns(admission.leaves_volume, False, inside=Reader._follow)


@mutant("locked files keep their volume", WHERE, f"{TESTS}::test_a_removed_file_stays_in_its_volume_while_it_is_locked")
def unlinked_files_are_not_confined() -> None:
    """The locks on a removed file are open to all."""
    wrap(volumes.is_within, lambda real, top, obj, view: bool(view.get(state.UNLINKED_ROW)) or real(top, obj, view))


@mutant("locked files keep their volume", WHERE, f"{TESTS}::test_a_removed_file_stays_in_its_volume_while_it_is_locked")
def unlinked_files_lose_their_volume() -> None:
    """A confined client cannot unlock a removed file."""
    wrap(
        unlinked_files.end_unless_claimed, lambda real, view, now, access: real(view, now, access[: state.ACCESS.size])
    )


@mutant(
    "finally removed objects are open", WHERE, f"{TESTS}::test_a_finally_removed_file_is_stale_and_cannot_be_changed"
)
def removed_objects_are_closed() -> None:
    """A confined client is refused where it should get ESTALE."""
    wrap(volumes.is_within, lambda real, top, obj, view: view.get(FINAL_KEY) is None and real(top, obj, view))


@mutant("unused public ids are closed", WHERE, f"{TESTS}::test_public_ids_are_closed_whether_used_or_not")
def unused_public_ids_are_open() -> None:
    """A confined client takes an id that another is about to use."""
    returns(private_ids.may_begin, False, inside=volumes.is_within)


@mutant("objects of other types are closed", WHERE, f"{TESTS}::test_public_ids_are_closed_whether_used_or_not")
def own_types_are_not_confined() -> None:
    """Every id that is not a file's is open."""
    wrap(volumes.is_within, lambda real, top, obj, view: not is_valid(obj) or real(top, obj, view))


@mutant("the version decides", WHERE, f"{TESTS}::test_versions_from_before_a_directory_became_a_volume_are_closed")
def old_versions_of_a_top_are_open() -> None:
    """A confined client lists what its directory once held."""
    wrap(volumes.is_within, lambda real, top, obj, view: obj == top or real(top, obj, view))


@mutant("never an admin client", WHERE, f"{TESTS}::test_a_confined_client_is_no_admin")
def confined_clients_are_admins() -> None:
    """A confined client lists all objects."""
    wrap(admission.may_act_for_root, lambda real, rights: real(changed(rights, volume=0)))


@mutant("repairs stay open", WHERE, f"{TESTS}::test_a_confined_client_repairs_an_update_that_crosses_its_border")
def repairs_are_confined() -> None:
    """An unfinished rename of the top directory blocks its client."""

    def throttled(real, replica, rights, client, objects, now):
        if rights.volume and set(objects) != {rights.volume}:
            return UpdateReply(Status.REFUSED)
        return real(replica, rights, client, objects, now)

    wrap(Replica._throttled, throttled)


@mutant("methods never see rights", WHERE, f"{TESTS}::test_replicas_with_different_rights_do_not_diverge")
def results_depend_on_rights() -> None:
    """A replica accepts a forbidden update, but with another result."""

    def leaves(real, volume, operation, views, registry):
        if real(volume, operation, views, registry):
            views[operation.home].put(b"xuser.refused", b"")
        return False

    wrap(admission.leaves_volume, leaves, inside=Replica._method)


@mutant("names only in the own volume", WHERE, f"{TESTS}::test_no_name_crosses_a_border")
def links_cross_volumes() -> None:
    """A file gets a second name in another volume."""
    returns(volumes.require_same_volume, None, inside=naming.link)


@mutant("names only in the own volume", WHERE, f"{TESTS}::test_no_name_crosses_a_border")
def renames_cross_volumes() -> None:
    """A file moves to another volume."""
    returns(volumes.require_same_volume, None, inside=rename._check)


@mutant("a top lies outside all volumes", WHERE, f"{TESTS}::test_a_top_directory_moves_only_outside_all_volumes")
def tops_move_into_volumes() -> None:
    """A rename nests two volumes."""
    wrap(volumes.require_same_volume, lambda real, node, to: node.attributes.volume == node.obj or real(node, to))


@mutant(
    "only the superuser makes volumes",
    WHERE,
    f"{TESTS}::test_only_root_makes_a_volume_of_an_empty_directory_outside_all_volumes",
)
def anybody_makes_volumes() -> None:
    """Any user turns a directory into a volume."""
    returns(permissions.is_superuser, True, inside=volumes.make)


@mutant(
    "a new volume is empty", WHERE, f"{TESTS}::test_only_root_makes_a_volume_of_an_empty_directory_outside_all_volumes"
)
def full_directories_become_volumes() -> None:
    """A volume has files that do not belong to it."""
    returns(Directory.require_empty, None, inside=volumes.make)


@mutant(
    "volumes do not nest", WHERE, f"{TESTS}::test_only_root_makes_a_volume_of_an_empty_directory_outside_all_volumes"
)
def volumes_nest() -> None:
    """A directory in a volume becomes a volume."""

    def make(real, call):
        node = call.node(call.only)
        node.attributes.volume *= node.attributes.volume == node.obj
        real(call)

    wrap(volumes.make, make)


@mutant("a volume is a directory", WHERE, f"{TESTS}::test_load_takes_only_a_valid_volume")
def any_number_is_loaded_as_a_volume() -> None:
    """A load accepts the root or a file as a volume."""
    returns(dump_loading._check_extension, None)


@mutant(
    "separate pages for each volume", WHERE, f"{TESTS}::test_a_flood_of_revocations_affects_only_claims_in_its_volume"
)
def volumes_share_revocation_pages() -> None:
    """A confined client makes locks outside count as revoked."""
    returns(revocations._volume_suffix, b"")


@mutant("objects outside store no volume", WHERE, f"{TESTS}::test_only_rows_in_volumes_have_an_extension")
def empty_extensions_are_stored() -> None:
    """Lock claims differ from those of older replicas."""
    wrap(state.pack_extension, lambda real, *fields: real(*fields) or bytes(10))


@mutant("attributes carry the volume", WHERE, f"{TESTS}::test_fattr3_has_15_fields_and_keeps_its_extension")
def changed_attributes_lose_their_volume() -> None:
    """``_replace`` drops the extension."""
    replace(types._ExtendedAttributes._replace, lambda old, **new: types.fattr3(*old)._replace(**new))


@mutant("only its own registers", WHERE, "tests/protocol/adversaries/test_confinement.py")
def confined_clients_write_all_registers() -> None:
    """A confined client overwrites the status records of upkeep."""
    returns(register_rights._confined_prefixes, {})
