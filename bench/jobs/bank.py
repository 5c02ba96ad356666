"""The user-defined type of the transfers job.  Replicas load a copy of this file."""

from collections.abc import Sequence

import qunfs

account = qunfs.ObjectType("bench_account")


@account.update
def open_account(state: qunfs.State) -> None:
    """Give an account to the caller, with a balance of zero."""
    state.update(owner=qunfs.caller().client, balance=0)


@account.transaction
def transfer(states: Sequence[qunfs.State]) -> None:
    """Move one unit from the caller's account, which may be overdrawn."""
    source, target = states
    if source["owner"] != qunfs.caller().client:
        raise PermissionError
    source["balance"] -= 1
    target["balance"] += 1
