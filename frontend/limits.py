"""Limits of the jobs that a buyer describes as data."""

GRAPH_MAX_BYTES = 256 * 1024  # of a model graph's JSON
GRAPH_NODES_MAX = 2_000
GRAPH_RANK_MAX = 5
GRAPH_PARAMETERS_MAX = 40_000_000  # a gateway builds the graphs of all its keys in its own memory
GRAPH_ACTIVATIONS_MAX_BYTES = 2 * 1024**3  # of one batch's forward pass, at four bytes an element
JOB_DOCUMENT_MAX_BYTES = 1024**2  # of a job in JSON or TOML
LOCAL_STEP_MAX_FLOP = 10**11
"""The most that a step may cost for the buyer to compute it as a check: about two seconds of a CPU core."""
