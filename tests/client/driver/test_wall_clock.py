import time

from qunfs.client.driver.wall_clock import WallClock

S = 10**9


def test_the_time_of_the_replicas_is_used_until_the_machine_agrees(monkeypatch):
    wall, boot, clock = 1000 * S, 50 * S, WallClock()
    monkeypatch.setattr(time, "clock_gettime_ns", lambda which: boot if which == time.CLOCK_BOOTTIME else wall)
    clock.follow(5000 * S)
    assert clock.now() == 5000 * S
    wall = 9000 * S
    boot = 60 * S
    assert clock.now() == 5010 * S
    wall = 5011 * S
    assert clock.now() == wall
    wall = 5100 * S
    assert clock.now() == 5011 * S, "setting the machine's clock does not set the replicas'"
    clock.follow(5096 * S)
    assert clock.now() == wall


def test_a_clock_that_follows_nobody_is_the_machines(monkeypatch):
    wall = 1000 * S
    clock = WallClock()
    monkeypatch.setattr(time, "clock_gettime_ns", lambda which: 50 * S if which == time.CLOCK_BOOTTIME else wall)
    assert clock.now() == wall
    wall = 700 * S
    assert clock.now() == wall
