"""Tests that the data of earlier releases opens, and that what the manual promises keeps working."""
