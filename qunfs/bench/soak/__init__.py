"""Steady churn through a mount, and whether speed, memory and disk stay level under it."""
