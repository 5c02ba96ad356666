"""The writes that ``make_trees.py`` has made, and that ``test_trees.py`` expects to read."""

from qunfs.net.blocks.names import BLOCK_BYTES

FAR = 300 * BLOCK_BYTES
"""In a tree with two levels of nodes."""
LENGTH = 12_000
FIRST = [(0, b"a" * LENGTH), (FAR, b"b" * LENGTH)]
IN_PLACE = [(FAR * (number % 2) + 100 * number, b"%02d" % number * 1050) for number in range(51)]
COMMITS = [FIRST, *[[one] for one in IN_PLACE], [(FAR + LENGTH, b"appended\0")]]
