"""What others do while a mount's updates wait, short of changing their objects, costs it none of them."""

from dataclasses import replace

from qunfs.client.delegation.caching_client import Mode
from qunfs.objects.ids import ROOT
from qunfs.protocol.client.update_batching import Group, as_member
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.disk_space import SpaceLevel
from qunfs.protocol.model.errors import NoSpace, WrongType
from qunfs.protocol.model.lease import LEASE_TYPE, home_of_chains
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.methods import TYPE_KEY
from qunfs.protocol.model.operation import GROUP, NO_ARGUMENT, VOID
from tests.client.delegation.steps import killed_with, sent_after
from tests.support.delegation_calls import (
    DIR,
    MAKING,
    NEW,
    OWN,
    SERVERS,
    USER,
    chmod,
    create,
    lookup,
    mkdir,
    take,
    vain,
)
from tests.support.delegation_harness import Actor, DelegationHarness


def test_nobody_can_give_the_home_of_chains_another_type(stage: DelegationHarness) -> None:
    holder = Actor(stage, 1, Mode.ASYNC)
    holder.get_busy(1)
    assert holder.do(mkdir(ROOT, b"dir", DIR)).ok
    home = home_of_chains(holder.lease, DIR, SERVERS)
    theft = stage.other.end(stage.other.begin(Call(VOID, ((home, "counter"),), NO_ARGUMENT, USER, home)))
    assert holder.knows(create(DIR, b"new"))
    stage.set_space(SpaceLevel.LOW)
    assert isinstance(holder.flush().error, NoSpace)
    stage.set_space(SpaceLevel.ENOUGH)
    stage.wait(1.1)
    assert (holder.flush().error, holder.client.sender.refused) == (None, 0)
    assert stage.other.do(lookup(DIR, b"new")).result[0] == NEW
    assert isinstance(theft.error, WrongType)


def test_a_chain_leaves_its_home_with_the_type_of_leases(stage: DelegationHarness) -> None:
    holder = stage.holder(Mode.ASYNC)
    home = home_of_chains(holder.lease, DIR, SERVERS)
    assert stage.stores[1].open(home, stage.history(1, home).head.src).get(TYPE_KEY) == LEASE_TYPE.encode()


def test_a_mount_takes_no_directory_of_its_making_that_it_fails_to_change(stage: DelegationHarness) -> None:
    maker = Actor(stage, 3, Mode.WRITE_THROUGH)
    holder = Actor(stage, 1, Mode.ASYNC)
    assert maker.do(mkdir(ROOT, b"dir", DIR)).ok
    holder.get_busy(1)
    assert holder.do(take(DIR, holder.lease)).ok
    killed_with(holder, chmod(DIR, 0o700))
    maker.get_busy()
    assert not maker.do(vain(DIR)).ok
    stage.wait(1)
    assert not sent_after(holder, 5).log


def test_a_group_cannot_use_up_a_private_id_as_its_home(stage: DelegationHarness) -> None:
    group = Group()
    group.add(as_member(chmod(ROOT, 0o777), stage.other.client.wall_ns, DEFAULT_LIMITS.protocol), frozenset())
    call = group.call(GROUP)
    stage.other.end(stage.other.begin(replace(call, objects=(*call.objects, (OWN, "counter")), home=OWN)))
    assert Actor(stage, 1).do(MAKING).ok
