"""Tests of the manual, the import rules and the test suite itself."""
