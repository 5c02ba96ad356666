"""What the manual of a release shows, recorded from that release and compared with today's code.

``python -m tests.compat.promise COMMIT`` records a release in ``releases/COMMIT``.  The modules that look at the code
run in that release too, so they import nothing of it at their top.
"""
