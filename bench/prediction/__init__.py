"""Predict what share of its speed a job keeps with a machine for each server.

Read :mod:`clocks` first, which explains how time is simulated.  :mod:`clocked` makes a server or mount obey the clocks.
:mod:`estimate` turns independent repeats with such clocks into an interval, or into the reason why there is none.
"""
