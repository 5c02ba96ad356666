"""Adversaries against the rule that bounds histories, written from the rule and the code alone."""
