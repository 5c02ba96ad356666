"""Tests of the whole product, with real processes, kernels and programs."""
