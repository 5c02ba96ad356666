"""What keeps programs working that were written for a release: its names and its calls.  Start at ``old_names``."""
