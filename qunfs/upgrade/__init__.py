"""Convert the data of earlier releases to the present formats, before a daemon opens it.

Each module handles one kind of data.  The rest of qunfs knows only the present format of each.
"""
