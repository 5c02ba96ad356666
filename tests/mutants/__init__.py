"""Mutants: the production code with one rule of the protocol broken at a time, and what notices.

A rule whose mutant nothing kills is untested or superfluous.  ``python -m tests.mutants`` tries all of them.
"""

import os
import sys

# Compiled code has no functions to exchange.  Under pytest, qunfs is already imported uncompiled, and the variable
# would only reach the servers and mounts of other tests.
if "qunfs" not in sys.modules:
    os.environ["QUNFS_PURE"] = "1"
