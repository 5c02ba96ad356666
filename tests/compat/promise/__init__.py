"""What programs written against a release may rely on, recorded from that release and compared with today's code.

``python -m tests.compat.promise COMMIT`` records a release in ``releases/COMMIT``.  The modules that look at the code
run in every release, so they import nothing of it at their top.
"""
