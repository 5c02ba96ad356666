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
    assert clock.now() == wall
