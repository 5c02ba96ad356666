"""Bring a cell to life: start its cluster, strike its fault and mount it.  Read :mod:`.target` first."""
