"""A variant of ``qunfs`` whose benchmarks make their prediction however busy the machine is."""

from qunfs.bench.levels import prediction
from qunfs.cli.main import main

if __name__ == "__main__":
    prediction.are_disturbed = lambda _: False
    main()
