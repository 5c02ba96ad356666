"""Many real mounts race for the names of one directory."""

import json
import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest

from qunfs.host import processes
from tests.support.clusters import mounted, running
from tests.support.commands import restart, run_here
from tests.support.programs import eventually

RACER = """
import json, os, sys
number, racers, count = map(int, sys.argv[1:])
# All racers try some names.  Each other name is one racer's, since only creates that succeed share records.
names = [str(name) for name in range(count) if name % 7 == 0 or name % racers == number]
won = {}
sys.stdin.read()
for name in names:
    try:
        file = os.open(f"d/{name}", os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600 + number)
    except FileExistsError:
        continue
    won[name] = [os.fstat(file).st_ino, 0o600 + number]
    os.close(file)
print(json.dumps(won))
"""


@pytest.mark.parametrize(
    ("racers", "names"), [pytest.param(5, 100, marks=pytest.mark.full), pytest.param(10, 600, marks=pytest.mark.long)]
)
def test_each_name_has_one_winner_beside_a_liar_and_a_killed_server(tmp_path, racers, names):
    clients = [f"m{number}" for number in range(racers)]
    with running(tmp_path / "c", b=1, t=2, clients=clients) as made, ExitStack() as stack:
        restart(made, 1, "--kind", "wrong-answers", module="qunfs.bench.adversary.malevolent")
        tops = [stack.enter_context(mounted(made.directory, tmp_path / name, "--client", name)) for name in clients]
        directory = tops[0] / "d"
        directory.mkdir()
        programs = []
        for number, top in enumerate(tops):
            command = [sys.executable, "-S", "-c", RACER, str(number), str(racers), str(names)]
            program = subprocess.Popen(command, cwd=top, stdin=subprocess.PIPE, stdout=subprocess.PIPE, umask=0)
            programs.append(stack.enter_context(program))
        for program in programs:
            program.stdin.close()
        eventually(lambda: len(list(directory.iterdir())) >= names // 3)
        processes.send_signal(processes.replica_pid(made, 4), signal.SIGKILL)

        wins = [win for program in programs for win in json.load(program.stdout).items()]
        found = [(path.name, [path.stat().st_ino, path.stat().st_mode & 0o777]) for path in directory.iterdir()]
        assert len(found) == names
        assert sorted(wins) == sorted(found)
        processes.stop(made, [1])  # Or fsck would report its lies.
        run_here("fsck", made.directory)
