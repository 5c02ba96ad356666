"""Broken trust in advance, and broken checks of bundles."""

from contextlib import nullcontext
from dataclasses import replace as changed

from qunfs.cluster import bundling, config_diff, keys, tables, unreviewed
from qunfs.cluster.file import read, text_of
from qunfs.cluster.model import Client, is_upkeep_client
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

RULES = "qunfs/cluster/unreviewed.py"
TEST = "tests/cluster/test_unreviewed.py::test_"
BUNDLE_RULES = "qunfs/cluster/bundling.py"
BUNDLE_TEST = "tests/cluster/test_bundling.py::test_"


@mutant("trust pins a certificate", RULES, f"{TEST}only_the_pinned_key_of_an_admin_is_trusted")
def trust_pins_a_name() -> None:
    """Trust passes to a client's next key."""
    Client.certificate_sha256 = property(lambda client: client.name)  # type: ignore[assignment,method-assign]


@mutant("only an admin is trusted", RULES, f"{TEST}only_the_pinned_key_of_an_admin_is_trusted")
def demoted_admin_stays_trusted() -> None:
    """A demoted client still changes the file."""
    returns(is_upkeep_client, True)


@mutant("each kind is trusted separately", RULES, f"{TEST}each_kind_needs_its_own_trust")
def one_kind_trusts_all() -> None:
    """A key that is trusted with quotas lets clients in."""
    wrap(unreviewed.set_trust, lambda real, directory, client, kinds: real(directory, client, unreviewed.KINDS))


@mutant("the whole file is compared", RULES, f"{TEST}reviewed_change_cannot_hide_behind_a_trusted_one")
def only_classified_settings_are_compared() -> None:
    """A reviewed change passes together with a trusted one."""
    wrap(unreviewed._settings, lambda real, *args: [one for one in real(*args) if one[:2] in unreviewed.SETTINGS])


@mutant("unknown keys are reviewed", RULES, f"{TEST}unknown_keys_wait")
def unknown_keys_pass() -> None:
    """A setting of a later release is planted."""
    wrap(unreviewed._settings, lambda real, cluster, text: real(cluster, text_of(cluster).encode()))


@mutant("the parsed settings are compared too", RULES, f"{TEST}setting_cannot_be_switched_off_through_its_spelling")
def only_the_text_is_compared() -> None:
    """An unchanged line loses its effect."""
    wrap(unreviewed._settings, lambda real, cluster, text: real(cluster, cluster.content))


@mutant("a client with uid 0 is reviewed", RULES, f"{TEST}clients_that_may_be_root_are_always_reviewed")
def root_without_its_group_is_granted() -> None:
    """A granted client is the superuser, with another gid."""
    replace(unreviewed._may_be_root, lambda client: client.may_act_for_root)


@mutant("widening is a grant", RULES, f"{TEST}every_field_has_its_kind")
def wider_ranges_are_no_grant() -> None:
    """A client gains users unnoticed."""
    wrap(unreviewed.Client.exceeds, lambda real, one, other: real(changed(one, uids=other.uids), other))


@mutant("the history only continues", RULES, f"{TEST}versions_and_history_cannot_be_forged")
def versions_jump() -> None:
    """One proposal uses up the versions."""
    returns(unreviewed._continues_history, True)


@mutant("indexes only continue", RULES, f"{TEST}indexes_cannot_be_reused_or_used_up")
def granted_client_reuses_an_index() -> None:
    """A new client inherits a removed one's state."""
    returns(unreviewed._continues_indexes, True)


@mutant("only the file in use is replaced", RULES, f"{TEST}operators_own_file_is_not_overwritten")
def proposal_overwrites_an_edit() -> None:
    """A proposal undoes what the operator has just written."""
    wrap(read, lambda real, path: real(path).replace(b"=  ", b"= "), inside=unreviewed.install_if_trusted)


@mutant("a trusted key cannot outgrow what travels", RULES, f"{TEST}large_file_waits")
def trusted_file_has_any_size() -> None:
    """Comments leave no room for the proposal that removes their author."""
    vars(unreviewed)["BYTES_MAX"] = 1 << 30


@mutant("warnings are limited", "qunfs/cluster/tables.py", f"{TEST}unknown_keys_do_not_flood_the_log")
def every_unknown_key_is_reported() -> None:
    """One proposal occupies a replica for a minute."""
    vars(tables)["WARNINGS_MAX"] = None


@mutant("a review names ignored keys", "qunfs/cluster/accepting.py", f"{TEST}review_ends_with_the_ignored_keys")
def review_omits_ignored_keys() -> None:
    """An operator accepts a setting that takes effect with the next upgrade."""
    returns(tables.ConfigTable.ignored_keys, [])


@mutant("a held lock is reported at once", RULES, f"{TEST}held_lock_is_not_waited_for")
def proposal_ignores_the_lock() -> None:
    """A proposal is installed in the middle of an operator's change."""
    vars(keys)["lock_directory"] = lambda directory, waits=True: nullcontext()


@mutant("a review shows the clients' order", "qunfs/cluster/config_diff.py", f"{TEST}review_shows_another_order")
def reordering_changes_no_setting() -> None:
    """Another client becomes a machine's default unnoticed."""
    returns(config_diff._order, [])


@mutant("a bundle holds only keys", BUNDLE_RULES, f"{BUNDLE_TEST}foreign_files_are_refused")
def bundle_writes_any_file() -> None:
    """A bundle brings its own unreviewed.toml."""
    returns(bundling.checked_roles, {"0": "keys"})


@mutant("a bundle's keys match its file", BUNDLE_RULES, f"{BUNDLE_TEST}wrong_keys_are_refused")
def bundle_has_any_keys() -> None:
    """A bundle overwrites a server's only private key."""
    wrap(bundling._take_keys, lambda real, *args: real(*args) or True)
