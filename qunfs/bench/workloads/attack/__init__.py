"""Correct clients beside those of ``qunfs.adversary``: ``qunfs bench attack``; and beside a flood."""
