"""Tests that the programs and data of earlier releases keep working."""
