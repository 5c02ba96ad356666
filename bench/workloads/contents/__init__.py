"""``qunfs bench contents``: the cost of storing file contents on block servers.

The benchmark consists of independent *parts*, each compared with a baseline such as local contents or plain file
copies.  Read :mod:`rounds` first: it lists the parts and runs them.  Each part is a function that takes a
``RoundContext``, which starts clusters and times runs.
"""
