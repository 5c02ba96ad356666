"""Simulated runs of the registers, and their controls, as a table.  Exit code 1 unless all is as it should be."""

import argparse
import sys
from collections import Counter

from tests.registers.oracles import Violation
from tests.registers.world import CONTROLS, VARIANTS, Plan, RegisterRun, violation
from tests.simulation.tally import markdown

CONTROL_RUNS = 100
COUNTED = ("runs", "violations", "operations", "reads held to the newest value", "server crashes", "partitions")


def _campaign(variant, seeds):
    seen = Counter()
    for seed in seeds:
        try:
            seen += RegisterRun(Plan(variant, seed)).run()
        except Violation as error:
            seen["violations"] += 1
            print(f"VIOLATION with --variant {variant} --from {seed} --runs 1: {error}", file=sys.stderr)
        seen["runs"] += 1
        if seen["runs"] % 1000 == 0:
            print(f"... {variant}: {seen['runs']} of {len(seeds)}", file=sys.stderr)
    for control in CONTROLS:
        found = [violation(Plan(variant, seed, control)) or "" for seed in range(CONTROL_RUNS)]
        seen[control] = sum(each.startswith("semantics") for each in found)
    return seen


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.registers", description=__doc__)
    parser.add_argument("--variant", choices=VARIANTS, action="append", help="all by default")
    parser.add_argument("--runs", type=int, default=1000, help="of each variant (default 1000)")
    parser.add_argument("--from", type=int, default=0, dest="first", help="the first seed")
    asked = parser.parse_args()
    seen = {name: _campaign(name, range(asked.first, asked.first + asked.runs)) for name in asked.variant or VARIANTS}
    heads = ["variant", *COUNTED, *(f"{control}: wrong in {CONTROL_RUNS} runs" for control in CONTROLS)]
    rows = [[name, *(each[what] for what in COUNTED + CONTROLS)] for name, each in seen.items()]
    print("\n".join(markdown(heads, rows)))
    return any(each["violations"] or not all(each[control] for control in CONTROLS) for each in seen.values())


if __name__ == "__main__":
    sys.exit(main())
