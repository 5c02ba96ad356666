"""This is a program of the checker that rests after each call.  At full speed it leaves far more garbage to copy."""

import sys
import time

from tests.system.checker import worker

REST_S = 0.5


class Paced(worker.Worker):
    def call(self, kind, target):
        error = super().call(kind, target)
        time.sleep(REST_S)
        return error


if __name__ == "__main__":
    worker.Worker = Paced
    worker.main(*sys.argv[1:])
