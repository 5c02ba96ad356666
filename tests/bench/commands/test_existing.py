"""Benchmarks against a cluster that somebody uses, whose servers are in another network namespace."""

import json
import os
from pathlib import Path

import pytest

from tests.bench.commands.commands import place as place
from tests.support import long_line
from tests.support.private_network import private_site
from tests.support.programs import needs_fuse

pytestmark = pytest.mark.long


SMALL = "--cluster /srv/c --in /srv/tmp --attempts 1"
POSTMARK = f"qunfs bench postmark {SMALL} --files 5 --transactions 10"


class Desk:
    """A machine with the clients' keys, on which somebody has mounted as the first."""

    def __init__(self, site, delay_ms):
        self.site = site
        self.delay_ms = delay_ms
        site.add("desk", "10.0.0.1")
        site.add("servers", "10.0.0.2")
        self.run(f"""
            python {long_line.__file__} {delay_ms} >/dev/null 2>&1
            ip link set far netns $(cat /run/machines/servers/pid)
            ip address add 10.1.0.1 peer 10.1.0.2 dev near; ip link set near up
            ssh servers 'ip address add 10.1.0.2 peer 10.1.0.1 dev far; ip link set far up'
            qunfs init /srv/c --contents replicated --servers $(seq -s, -f 10.1.0.2:%g 9000 9005)
            qunfs client add /srv/c reader --rights ro || test -d /srv/c/clients/reader
            tar -cC /srv c | ssh servers 'tar -xC /srv; qunfs up /srv/c'
            rm -r /srv/c/servers
            mkdir /srv/dev; mount -t tmpfs none /srv/dev  # a device for all users, whatever this machine's allows
            mknod -m 666 /srv/dev/fuse c 10 229; mount --bind /srv/dev/fuse /dev/fuse
            mkdir /srv/tmp /mnt/m; qunfs mount /srv/c /mnt/m -o attr_timeout=0,entry_timeout=0
            mkdir /mnt/m/work; echo mine >/mnt/m/work/1
        """)

    def run(self, script):
        return self.site.run("desk", script)

    def result(self, command):
        return json.loads(
            self.run(f"{command} --json /srv/out >/srv/said 2>&1 || cat /srv/said; cat /srv/out; rm /srv/out")
        )

    def state(self):
        return self.run(
            "find /mnt/m /srv/tmp /srv/c/log | sort; cat /mnt/m/work/1; ls /srv/c/clients/*; grep srv /proc/mounts"
        )


@pytest.fixture(scope="module", params=[0, 2])
def shared_desk(request):
    if not os.access(Path("/dev/net/tun"), os.W_OK):
        pytest.skip("needs /dev/net/tun")
    with private_site() as site:
        yield Desk(site, request.param)


@pytest.fixture
def desk(shared_desk):
    before = shared_desk.state()
    yield shared_desk
    assert shared_desk.state() == before


@needs_fuse
def test_counters_tell_the_distance_and_the_servers_processor_time(desk):
    made = desk.result(f"qunfs bench counter {SMALL} --clients 1 --seconds 2 --warm-up 0.2")
    assert (made["b"], made["durability"], made["cluster"]) == (1, "sync", "/srv/c")
    assert made["latency_us"]["p50"] > 1000 * desk.delay_ms
    assert made["server_cpu_us_per_op"] > 0


@needs_fuse
def test_postmark_and_work_keep_to_a_scratch_directory(desk):
    made = desk.result(POSTMARK)
    assert (made["contents"], made["transactions"]) == ("replicated", 10)
    ours, *_ = desk.result(f"qunfs bench work {SMALL} --entries 10 --steps untar")["results"]
    assert ours["round_trips_per_op"] >= 1
    assert ours["server_cpu_us_per_op"] > 0


@needs_fuse
def test_an_interruption_leaves_nothing(desk):
    said = desk.run(f"""
        qunfs bench postmark {SMALL} --files 200 --transactions 20000 &
        until ls /srv/tmp/*/*/*.mount/mnt/*/[0-9]* >/dev/null 2>&1; do kill -0 $!; sleep 0.2; done
        kill -INT $!; wait $! || echo "ended with $?"
    """)
    assert "nothing is left behind\nended with 130" in said


@needs_fuse
@pytest.mark.parametrize(
    ("client", "why"),
    [
        ("client-1", "client client-1 is in use (/mnt/m is still mounted); name another with --client"),
        ("reader", "client reader may not write"),
    ],
)
def test_a_client_that_will_not_do_is_named(desk, client, why):
    ended = desk.site.attempt("desk", f"{POSTMARK} --client {client}")
    assert ended.returncode == 1
    assert why in ended.stdout.splitlines()[-1]


@needs_fuse
def test_a_user_who_may_not_write_at_the_top_is_told(desk):
    desk.run("cp -a /srv/c /srv/copy; rm -r /srv/copy/run /srv/copy/origin; chown -R daemon: /srv/copy")
    words = "qunfs bench postmark --cluster /srv/copy --in /srv/copy --client client-2"
    ended = desk.site.attempt("desk", f"cd /; setpriv --reuid daemon --regid daemon --clear-groups {words}")
    assert ended.returncode == 1
    assert "client-2 cannot make a directory at the top of the tree: Permission denied" in ended.stdout
