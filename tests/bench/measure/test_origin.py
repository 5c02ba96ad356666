from datetime import UTC, datetime

from qunfs.bench.measure.origin import finished, this_origin


def test_a_finished_origin_has_its_time_and_machine():
    origin = finished(this_origin())
    assert datetime.fromisoformat(origin.finished).tzinfo == UTC
    with open("/proc/meminfo") as file:
        assert origin.machine["memory_mb"] == int(file.readline().split()[1]) // 1024
