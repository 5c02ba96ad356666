"""A new operator types what the guides show, on eight machines, and sees the output that they quote."""

import re
import shutil
import time

import pytest

from tests.deploy.site import GUIDES, PATIENCE_S, Site
from tests.support.programs import needs_fuse

PAGES = ("deploying.md", "monitoring.md", "operations.md")
STEP = re.compile(r"^(admin|server\d)# (.*\n(?:> .*\n)*)((?:(?!```|admin# |server\d# ).*\n)*)", re.MULTILINE)
"""The machine, the command with its further lines, and the output."""
VARYING = re.compile(r'\d (bytes|[kMGT]B)|filesystem="\w+"|time-out|unreachable')
"""Besides figures: their units, the cluster's identity, and how a machine that is cut off is missed."""


def typed(site: Site, machine: str, command: str, shown: str) -> str:
    """The output.  What asks servers is repeated until it ends as on the page: they take a moment to meet."""
    end = time.monotonic() + PATIENCE_S / 4
    while True:
        done = site.attempt(machine, command.replace("\n> ", "\n"))
        if done.returncode == 0 and exit_in(done.stdout) == exit_in(shown):
            return done.stdout
        assert re.search("--check|curl|server replace", command), command + done.stdout
        assert time.monotonic() < end, command + done.stdout
        time.sleep(1)


def words_in(output: str) -> set[str]:
    return set(re.findall(r"[a-zA-Z]+|[^\x00-\x7f]", VARYING.sub("", output)))


def exit_in(output: str) -> list[str]:
    return re.findall(r"^exit \d+$", output, re.MULTILINE)


@needs_fuse
@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl: run scripts/setup --for-tests")
def test_a_cluster_is_set_up_watched_broken_and_mended(site: Site) -> None:
    for server in range(7):
        site.add(f"server{server}", f"10.0.0.1{server}")
    steps = [step for page in PAGES for step in STEP.findall((GUIDES / page).read_text())]
    outputs = [typed(site, *step) for step in steps]

    told = "".join(outputs)
    assert exit_in(told) == ["exit 1", "exit 2"]
    assert "server 3 is ready" in told
    assert "replica 3: refused" in told
    assert "replica 4: " in told
    for server in range(6):
        assert site.run(f"server{server}", "cd /srv/qunfs; ls */*/key.pem") == f"servers/{server}/key.pem\n"
    assert "0 with too few copies; 0 files lost" in told
    assert site.run("admin", "find /srv/qunfs -path '*/servers/*'") == ""

    # Without server 0 every quorum needs the rebuilt one, and another client has nothing cached.
    site.run("server0", "systemctl stop qunfs-server@0")
    site.run("admin", "mkdir /mnt/other; qunfs mount /srv/qunfs /mnt/other --client client-2")
    assert site.run("admin", "cmp /mnt/other/bash /bin/bash; cat /mnt/other/note") == "still here\n"
    site.run("admin", "qunfs umount /mnt/qunfs; systemctl start qunfs-nfs; exec 3<>/dev/tcp/127.0.0.1/2049")

    for (_, command, shown), output in zip(steps, outputs, strict=True):
        assert words_in(shown) <= words_in(output), f"the page is out of date:\n{command}{output}"
