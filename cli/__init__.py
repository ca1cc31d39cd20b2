"""The `cyxnode` command line.

This file imports nothing, because `installation` must run without cyxnode's dependencies.
"""
