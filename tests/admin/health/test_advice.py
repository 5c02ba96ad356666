"""The advice for made-up views with several faults.  tests/system/operations/test_remedies.py uses real servers."""

import re
from dataclasses import replace
from itertools import product

import pytest

from qunfs import cluster
from qunfs.admin.health import advice
from qunfs.admin.health.advice import advised
from qunfs.admin.health.codes import Code, Problem
from qunfs.admin.health.stop_safety import Action, obstacles
from qunfs.base.steps import Do, Step
from qunfs.cli.remedies import causes
from tests.support.health_views import DOWN, FAULTS, view_of, view_with


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    made = cluster.create(tmp_path_factory.mktemp("advice") / "c", clients=1, contents="replicated")
    made.data_directory(0).with_suffix(".mounted").touch()
    return made


def cures(view, faults, problem):
    """Return whether a remedy ends its server's fault.  Fail if its command would be refused, or wait for ever."""
    server = problem.server
    remedy = problem.remedy
    fault = faults.get(problem.server)
    down = {other for other in faults if faults[other] in DOWN}
    if "--from-nothing" in remedy:
        assert not obstacles(view, Action.REBUILD, server), faults
    elif "qunfs rebuild" in remedy:
        assert fault == "stopped" or (fault in ("empty", "damaged") and down <= {server}), faults
    elif re.search(r"qunfs up \S+$", remedy):
        assert sorted(faults[other] for other in down if faults[other] != "stopped") in ([], ["empty"]), faults
    else:
        return fault is not None and re.search("mount it|scrub|--accept-loss", remedy)
    return True


@pytest.mark.parametrize("advise", [advised, causes])
def test_two_faults_always_have_a_remedy_that_is_accepted(made, advise):
    for pair in product(FAULTS, repeat=2):
        faults = dict(enumerate(pair, 1))
        while faults:
            found = advise(view := view_with(made, faults))
            if not (cured := [one.server for one in found if cures(view, faults, one)]):
                assert set(pair) <= {"empty", "unreadable"}
                assert Code.TOO_FEW_DISKS in [one.code for one in found]
                break
            del faults[cured[0]]


@pytest.mark.parametrize("action", [Action.REBUILD, Action.REPLACE])
def test_only_the_server_with_the_least_to_lose_may_give_up_its_data(made, action):
    for faults, allowed in (
        ({1: "deleted", 2: "liar"}, [2]),
        ({1: "liar", 2: "liar"}, [1]),
        ({1: "damaged", 2: "unreadable"}, [2]),
        ({1: "stopped", 2: "liar"}, []),
    ):
        view = view_with(made, faults)
        assert [server for server in range(made.n) if not obstacles(view, action, server)] == allowed


@pytest.mark.parametrize("advise", [advised, causes])
@pytest.mark.parametrize(("unreached", "commands"), [([0], ["server replace"]), ([0, 2], [])])
def test_a_liar_that_refuses_its_peers_is_replaced_and_not_rebuilt(made, advise, unreached, commands):
    report = {"unreached": [(server, "timed out") for server in unreached]}
    view = view_of(made, {1: report}, proofs=[{"server": 0, "proof": True}])
    (remedy,) = [one.remedy for one in advise(view) if one.code is Code.SERVER_LIES]
    assert re.findall(r"qunfs (rebuild|server replace) (?!--help)", remedy) == commands


@pytest.mark.parametrize("fault", ["deleted", "damaged", "unreadable"])
def test_the_only_server_is_dumped_and_not_rebuilt(tmp_path, fault):
    view = view_with(cluster.create(tmp_path / "c", b=0, clients=1), {0: fault})
    assert set(re.findall(r"qunfs (\w+)", " ".join(one.remedy for one in causes(view)))) - {"down"} == {"dump"}


def test_no_scrub_is_advised_while_the_last_copies_may_be_out_of_reach(made):
    view = view_with(made, {1: "unreadable", 2: "lost blocks", 3: "lost blocks"})
    view.blocks[1].is_up = False
    assert re.findall(r"qunfs (\w+)", " ".join(one.remedy for one in causes(view))) == ["rebuild"]


def test_an_empty_server_need_not_wait_for_damage_that_stays(made):
    view = view_of(made, {1: {"damaged_objects": 1}, 2: {"lacks_data": "empty", "stage": "asking"}})
    (remedy,) = [one.remedy for one in advised(view) if one.code is Code.DATA_MISSING]
    assert remedy.endswith("--server 2 --from-nothing")
    assert not obstacles(view, Action.REBUILD, 2)


@pytest.mark.parametrize("advise", [advised, causes])
@pytest.mark.parametrize(("late", "may_give_up"), [([1], True), ([1, 2], False)])
def test_only_a_disk_that_can_be_rebuilt_is_given_up(made, advise, late, may_give_up):
    view = view_with(made, dict.fromkeys(late, "late"))
    remedies = [one.remedy for one in advise(view) if one.code is Code.REPLICA_DOWN]
    assert ["rm -f" in remedy for remedy in remedies] == [may_give_up] * len(late)


def test_no_command_that_needs_a_quorum_is_advised_without_one(made):
    view = view_of(made, {1: None, 2: None}, {3: {"losses": 1}})
    assert [one.remedy for one in advised(view) if "qunfs" in one.remedy] == []


@pytest.mark.parametrize("advise", [advised, causes])
def test_a_confined_client_is_advised_no_command_of_an_admin(made, advise):
    for fault in FAULTS:
        view = view_with(made, {1: fault})
        view.client = replace(made.client(), volume=1)
        assert [one.remedy for one in advise(view) if "qunfs " in one.remedy] == []


def test_a_rebuild_from_nothing_is_advised_only_if_it_would_be_accepted(made, monkeypatch):
    one = Problem(Code.REPLICA_DOWN, 1, "it is down", steps=(Step(Do.FROM_NOTHING, "run:"),))
    monkeypatch.setattr(advice, "problems", lambda _: [one])
    remedy = f"run: qunfs rebuild {made.directory} --server 1 --from-nothing"
    assert advised(view_with(made, {1: "unreadable"})) == [replace(one, remedy=remedy)]
    (waiting,) = advised(view_with(made, {1: "stopped", 2: "stopped"}))
    assert "qunfs" not in waiting.remedy


@pytest.mark.parametrize("fault", ["unreadable", "power cut"])
def test_a_loss_is_accepted_only_after_a_power_cut(made, fault):
    found = advised(view_with(made, {1: fault, 2: fault}))
    assert any(re.search("--salvage .* --accept-loss$", one.remedy) for one in found) == (fault == "power cut")


@pytest.mark.parametrize(("b", "action"), [(0, Do.STOP_AND_ACCEPT_LOSS), (1, Do.OTHER)])
def test_registers_with_a_damaged_log_are_kept_if_no_other_server_has_them(tmp_path, b, action):
    view = view_of(cluster.create(tmp_path, b=b, clients=1), {0: {"lacks_registers": "log damaged"}})
    (found,) = (one for one in advised(view) if one.code is Code.REGISTERS_MISSING)
    assert [step.action for step in found.steps] == [action]


def test_damaged_registers_are_given_up_if_more_than_t_servers_lack_theirs(made):
    view = view_of(made, {0: {"lacks_registers": "log damaged"}, 1: {"lacks_registers": "copying"}})
    found = [one.steps[0].action for one in advised(view) if one.code is Code.REGISTERS_MISSING]
    assert found == [Do.STOP_AND_ACCEPT_LOSS, Do.OTHER]
