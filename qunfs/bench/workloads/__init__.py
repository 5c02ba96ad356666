"""What is measured.  A module named ``*client`` is the program that a benchmark's client processes run."""
