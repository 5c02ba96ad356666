"""Run the servers of a temporary cluster on other machines, for ``--hosts``.

For each cluster and host, :mod:`.controller` runs ``ssh HOST qunfs bench agent``.  That :mod:`.agent` owns a new
temporary directory and the servers in it, and removes them when its :mod:`.link` to the controller ends.
"""
