"""Servers that lie and clients that misbehave, for the demonstration, the benchmarks and the tests."""
