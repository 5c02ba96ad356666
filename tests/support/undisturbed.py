"""A variant of ``qunfs`` whose benchmarks make their prediction however busy the machine is."""

from qunfs.bench.prediction import estimate
from qunfs.cli.main import main

if __name__ == "__main__":
    estimate.are_disturbed = lambda _: False
    main()
