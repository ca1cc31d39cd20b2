"""Stores the results of the benchmarks, and turns them into the tables of the documentation."""
