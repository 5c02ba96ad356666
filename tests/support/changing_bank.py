"""A bank whose source file a test varies, and installs by hand."""

import runpy

from qunfs.host import processes

BANK = """\
import qunfs
account = qunfs.ObjectType("account"{declared})
{more}
@account.query
def balance(state):
    return state.get("balance", 0)
@account.update
def add(state, amount):
    state["balance"] = balance(state) + amount - {fee}
    if balance(state) < 0:
        raise ValueError("not enough money")
    return balance(state)
"""
CURRENCY = "@account.query\ndef currency(state):\n    return 'euro'"


def source(declared="", *, fee=0, more=""):
    return BANK.format(declared=declared and f", {declared}", fee=fee, more=more)


def bank(folder, text):
    (folder / "bank.py").write_text(text)
    return runpy.run_path(str(folder / "bank.py"))["account"]


def copy_to(made, servers, text, name="account"):
    for server in servers:
        made.types_directory(server).mkdir(0o700, exist_ok=True)
        (file := made.types_directory(server) / f"{name}.py").touch(0o600)
        file.write_text(text)


def pids(made):
    return [processes.replica_pid(made, server) for server in range(made.n)]
