"""The options of ``qunfs accept`` with which an operator trusts an admin's key in advance."""

from pathlib import Path
from typing import Annotated

import typer

from qunfs.base.formatting import quoted
from qunfs.cli.confirmation import confirm
from qunfs.cli.output import print_message
from qunfs.protocol.model.errors import LocalError
lazy from qunfs.cluster import fork_check, load, unreviewed
lazy from qunfs.cluster.model import is_upkeep_client

_KINDS_HELP = "From now on, accept these changes without review: quota,schedule,revoke,grant; or none."
Always = Annotated[str | None, typer.Option(metavar="KINDS", help=_KINDS_HELP)]
Sender = Annotated[str | None, typer.Option("--from", metavar="CLIENT", help="The admin client that --always trusts.")]


def parse_kinds(always: str | None, sender: str | None) -> list[str]:
    """Return the kinds of change in ``--always``.  Raises BadParameter, also if ``--from`` does not fit them."""
    if always in (None, "none") and sender is None:
        return []
    kinds = list(dict.fromkeys((always or "").replace(",", " ").split()))
    if sender is None or not kinds or not set(kinds) <= set(unreviewed.KINDS):
        raise typer.BadParameter(
            f"give --always with some of {','.join(unreviewed.KINDS)}, and --from CLIENT; or only --always none"
        )
    return kinds


def change_trust(directory: Path, kinds: list[str], sender: str | None, yes: bool) -> None:
    """Trust the client ``sender`` after asking, or withdraw all trust if it is None."""
    client = None
    if sender is not None:
        client = fork_check.checked(load(directory)).client(sender)
        if not is_upkeep_client(client):
            raise LocalError(f"{sender} is no admin client, so it cannot propose changes; see: qunfs client list")
        powers = "; ".join(unreviewed.KINDS[kind] for kind in kinds)
        confirm(f"whoever has the key of {sender} can then, unasked: {powers}", "to review each, omit --always", yes)
    unreviewed.set_trust(directory, client, kinds)
    print_trust(directory)


def print_trust(directory: Path) -> None:
    """Say which changes this machine installs without review."""
    trust = unreviewed.trust_in(directory)
    if trust is None:
        print_message("every change waits for your review, since no key is trusted in advance here")
    elif holder := trust.holder(load(directory)):
        print_message(
            f"{holder.name} may change {', '.join(sorted(trust.kinds))} without review; "
            f"to end that: qunfs accept {quoted(directory)} --always none"
        )
    else:
        print_message("the key that was trusted in advance has no effect, since it is no longer an admin client's")
