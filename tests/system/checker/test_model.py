"""The model's verdicts on histories that are made by hand.  Each wrong one differs from a right one in one respect."""

from dataclasses import replace

import pytest

from tests.simulation.oracles import Violation
from tests.system.checker.history import Call
from tests.system.checker.model import FIRST_STATE, VISIBLE_S, judge, judge_progress
from tests.system.checker.records import parse, record
from tests.system.checker.running import FAULTS, Plan
from tests.system.checker.scripted_worker import LOST, WON, runs_of


def calls(target, *rows):
    return [replace(Call(name, 0, kind, target, began, ended, None), **more) for name, kind, began, ended, more in rows]


def has(names):
    return {"records": list(names)}


def writes(letter, start, end):
    return {"value": ord(letter), "start": start, "end": end}


def shows(text):
    return {"runs": runs_of(text.encode()), "end": 10}


LOG = calls(
    "rotated",
    ("a", "append", 1, 2, {}),
    ("e", "empty", 3, 4, {}),
    ("b", "append", 5, 6, {}),
    ("c", "append", 7, 10, {}),
    ("d", "append", 8, 9, {}),
    ("x", "append", 8, 9, {"error": "ENOTCONN"}),
    ("q", "append", 8, 9, {"error": "EDQUOT", "refused": True}),
    ("r", "read", 11, 12, has("bdc")),
    ("s", "read", 13, 14, has("bdcx")),
)
SAVES = calls(
    "conf",
    ("a", "save", 1, 2, {}),
    ("r", "load", 3, 4, has("a")),
    ("b", "save", 5, 6, {}),
    ("x", "save", 7, 8, {"error": "ENOTCONN"}),
    ("s", "load", 9, 10, has("x")),
    ("t", "load", 11, 12, has("x")),
)
CLAIMS = calls(
    "jobs",
    ("a", "claim", 1, 4, {"tried": ["j"], **has("j")}),
    ("b", "claim", 2, 3, {"tried": ["j", "k"], **has("k")}),
    ("x", "claim", 5, 6, {"tried": ["l"], "error": "ENOTCONN"}),
    ("c", "claim", 7, 8, {"tried": ["l"]}),
    ("t", "tally", 9, 10, {"tried": ["m"], **has("jkl")}),
)
SWAPS = calls(
    "shape",
    ("r", "probe", 1, 2, {"found": "file", "records": ["origin"]}),
    ("a", "swap", 3, 6, {"found": "directory"}),
    ("s", "probe", 4, 5, {"found": "file"}),
    ("t", "probe", 7, 8, {"found": "directory"}),
    ("b", "swap", 9, 10, {"found": "directory"}),
    ("u", "probe", 11, 12, {"found": "directory", **has("b")}),
)
COUNTS = calls(
    "ledger",
    ("a", "count", 1, 2, {"found": FIRST_STATE, "leaves": ["a1", "a2"]}),
    ("x", "count", 3, 4, {"found": "a2", "leaves": ["x1", "x2"], "error": "EIO"}),
    ("y", "count", 5, 6, {"found": "x1", "leaves": ["y1"], "error": "EIO"}),
    ("b", "count", 7, 8, {"found": "x1", "leaves": ["b1"]}),
    ("r", "look", 9, 10, {"found": "b1"}),
    ("s", "look", 11, 12, {"found": "b1"}),
)
LOCKS = calls(
    "lockfile.1",
    ("a", "create", 1, 4, {"found": LOST}),
    ("b", "create", 3, 5, {"found": WON}),
    ("r", "read", 6, 7, has("b")),
)
REFUSALS = calls(
    "table.refused",
    ("a", "patch", 1, 2, writes("a", 0, 4)),
    ("b", "patch", 3, 4, {**writes("b", 4, 6), "mount": 1}),
    ("q", "patch", 5, 6, {**writes("q", 2, 8), "error": "EDQUOT", "refused": True}),
    ("m", "map", 7, 8, {**writes("m", 0, 1), "error": "EIO", "refused": True}),
    ("x", "patch", 9, 10, {**writes("x", 1, 2), "error": "EIO"}),
    ("r", "rescan", 11, 12, shows("aaaabb")),
    ("s", "scan", 13, 14, shows("aaaabb")),
)
OVERWRITES = calls(
    "table.open",
    ("a", "patch", 1, 2, writes("a", 0, 4)),
    ("b", "patch", 3, 4, {**writes("b", 1, 3), "mount": 1}),
    ("r", "rescan", 3.9 + VISIBLE_S, 5 + VISIBLE_S, shows("aaaa")),
    ("s", "rescan", 4.1 + VISIBLE_S, 5 + VISIBLE_S, shows("abba")),
)


def test_right_histories_pass():
    judge([*LOG, *SAVES, *CLAIMS, *SWAPS, *COUNTS, *LOCKS, *REFUSALS, *OVERWRITES])


@pytest.mark.parametrize(
    ("history", "name", "change", "verdict"),
    [
        (LOG, "s", has("bd"), "lacks append c"),
        (LOG, "s", has("dc"), "lacks append b"),
        (LOG, "s", has("bdcc"), "has c 2 times"),
        (LOG, "s", has("dbc"), "before the earlier append b"),
        (LOG, "s", has("bcd"), "does not go on from read r"),
        (LOG, "r", has("bxdc"), "does not go on from read r"),
        (LOG, "s", has("abdc"), "from before empty e"),
        (LOG, "s", has("bdcq"), "whose write was refused"),
        (LOG, "s", has("bdcz"), "nobody had written"),
        (LOG, "s", {"rest": "a part"}, "ends within a record"),
        (LOG, "r", {"rest": "zeros"}, "has zeros"),
        (LOG, "e", {"error": "EIO"}, None),
        (LOG, "s", {"error": "EIO"}, "the last word"),
        (SAVES, "r", has(""), "and no more"),
        (SAVES, "r", {"rest": "a part"}, "and a part"),
        (SAVES, "r", has("b"), "nobody had written"),
        (SAVES, "r", {"records": ["origin"]}, "which save a .* had replaced"),
        (SAVES, "s", has("b"), None),
        (SAVES, "t", has("b"), "which save x .* had replaced"),
        (CLAIMS, "b", has("jk"), "j was won by claim a .* and by claim b"),
        (CLAIMS, "a", has(""), "has lost j to nobody"),
        (CLAIMS, "t", {"tried": ["k"]}, "k has not moved"),
        (CLAIMS, "c", has("l"), None),
        (SWAPS, "s", {"found": "directory"}, None),
        (SWAPS, "r", {"found": "directory", "records": []}, "has found a directory"),
        (SWAPS, "t", {"found": "file"}, "has found a file"),
        (SWAPS, "u", has("a"), "had not the name then"),
        (SWAPS, "b", {"error": "EIO"}, None),
        (COUNTS, "b", {"found": "a2"}, None),
        (COUNTS, "b", {"found": FIRST_STATE}, "count a .* is lost"),
        (COUNTS, "y", {"error": None}, "count y .* is lost"),
        (COUNTS, "x", {"found": "a1"}, "which nobody has left"),
        (COUNTS, "s", {"found": "y1"}, "count b .* is lost"),
        (COUNTS, "r", {"found": "x2"}, "from before count b"),
        (COUNTS, "r", {"found": FIRST_STATE}, "from before count b"),
        (COUNTS, "r", {"found": "y1", "mount": 1}, "which was undone"),
        (LOCKS, "a", {"found": WON}, "2 winners"),
        (LOCKS, "b", {"found": LOST}, "0 winners"),
        (LOCKS, "a", {"ended": 2}, "has lost before create b"),
        (LOCKS, "r", has(""), "lacks the record of create b"),
        (REFUSALS, "r", shows("aaaqbb"), "patch q .* at 3, whose write was refused"),
        (REFUSALS, "r", shows("maaabb"), "map m .* whose write was refused"),
        (REFUSALS, "s", shows("aaaabbqq"), "whose write was refused"),
        (REFUSALS, "s", {**shows("aaqqbb"), "mount": 1}, "whose write was refused"),
        (REFUSALS, "s", shows("aaaa"), "lacks the bytes of patch b"),
        (REFUSALS, "s", shows("aaaabb\0\0"), "0 at 6, which nobody had written"),
        (REFUSALS, "s", shows("axaabb"), None),
        (REFUSALS, "b", {"end": 5}, "at 5, which nobody had written"),
        (REFUSALS, "r", {"error": "EIO"}, "no fault explains rescan r"),
        (OVERWRITES, "r", shows("abba"), None),
        (OVERWRITES, "r", {"kind": "scan"}, "which patch b .* had replaced"),
        (OVERWRITES, "r", {"mount": 1}, "which patch b .* had replaced"),
        (OVERWRITES, "s", shows("abaa"), "at 2, which patch b .* had replaced"),
        (OVERWRITES, "s", {**shows("ab"), "end": 2}, None),
    ],
)
def test_verdicts(history, name, change, verdict):
    changed = [replace(call, **change) if call.name == name else call for call in history]
    if verdict is None:
        judge(changed)
    else:
        with pytest.raises(Violation, match=verdict):
            judge(changed)


def test_errors_do_not_pass_for_progress():
    excused = {0: ["ENOTCONN", "EDQUOT"]}
    judge_progress(LOG, excused)
    with pytest.raises(Violation, match="no fault explains append x"):
        judge_progress(LOG, {1: excused[0]})
    with pytest.raises(Violation, match="only 0 of 6 appends"):
        judge_progress([replace(call, error="EDQUOT") for call in LOG], excused)


def test_every_wrong_byte_of_a_record_shows():
    data = record("a", 30) + record("b", 30)
    assert parse(data) == (["a", "b"], "")
    for at in range(len(data)):
        assert parse(data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]) != (["a", "b"], "")
        assert parse(data[:at])[1] == ("a part" if at % (len(data) // 2) else "")
    assert parse(data + bytes(9))[1] not in ("", "a part")


def test_a_run_of_the_usual_length_has_every_fault():
    assert {fault for fault, _ in Plan(1).schedule()} == set(FAULTS)
    assert Plan(1, rounds=9).schedule()[:6] == Plan(1).schedule() != Plan(2).schedule()
