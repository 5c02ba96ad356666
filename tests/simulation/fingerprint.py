"""``python -m tests.simulation.fingerprint RUNS [FIRST_SEED]``: a digest of every message of each run, with its time.

A change that is meant to leave the protocol as it is prints the same lines before and after.
"""

import itertools
import sys
from hashlib import blake2b
from unittest.mock import patch

from tests.simulation.campaign import in_turn
from tests.simulation.network import Link, Network, Node
from tests.simulation.runner import options, run
from tests.simulation.world import Plan


def fingerprint(plan: Plan) -> str:
    """One line about one run."""
    state = blake2b(digest_size=12)
    send = Network.send

    def noted(network: Network, link: Link, sender: Node, payload: bytes) -> None:
        state.update(f"{network._clock.now} {link.number} {sender.address} {len(payload)}".encode() + payload)
        send(network, link, sender, payload)

    with patch.object(Network, "send", noted):
        outcome = run(plan)
    return f"{state.hexdigest()} {outcome.events} --seed {plan.seed} {options(plan)} {outcome.violation or 'ok'}"


def main(runs: int = 40, first: int = 1001) -> None:
    """Print the lines."""
    for plan in itertools.islice(in_turn(first), runs):
        print(fingerprint(plan), flush=True)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
