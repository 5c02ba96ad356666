"""A bank for the tests, in which only an account's owner can take money out of it."""

import qunfs

account = qunfs.ObjectType("account")
OPENING = 100


@account.update
def open_account(state):
    if state:
        raise ValueError("taken")
    who = qunfs.caller()
    state.update(owner=who.client, opened=who.time_ns, balance=OPENING)


@account.query
def who_calls(state):
    return list(qunfs.caller())


@account.transaction
def balances(states):
    return [state.get("balance") for state in states]


@account.transaction
def transfer(states, amount, receipt=""):
    """Pay ``amount`` from the first account to each of the others."""
    source, *targets = states
    if source["owner"] != qunfs.caller().client:
        raise PermissionError
    if not 0 < amount * len(targets) <= source["balance"]:
        raise ValueError("not enough money")
    source["balance"] -= amount * len(targets)
    for target in targets:
        target["balance"] += amount
    source["paid"] = qunfs.caller().time_ns
    source.setdefault("receipts", []).append(receipt)
    return source["balance"]


@account.transaction
def note_balance(states):
    """Change the first account, and only read the second."""
    states[0]["noted"] = states[1]["balance"]


@account.transaction
def mark(states, place):
    """Change the one object that the balance of the last selects."""
    states[place if states[-1]["balance"] == OPENING else 1 - place]["mark"] = True


@account.transaction
def fill(states, size):
    for state in states:
        state["filling"] = bytes(size)
