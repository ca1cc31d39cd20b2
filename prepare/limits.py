"""Size limits for jobs described in JSON or TOML, and for checks on the buyer's machine."""

GRAPH_MAX_BYTES = 256 * 1024  # The size of a model graph's JSON.
GRAPH_NODES_MAX = 2_000
GRAPH_RANK_MAX = 5
GRAPH_PARAMETERS_MAX = 40_000_000  # A gateway builds the graphs of all its clients in its own memory.
GRAPH_ACTIVATIONS_MAX_BYTES = 2 * 1024**3  # For one batch's forward pass, at four bytes per element.
JOB_DOCUMENT_MAX_BYTES = 1024**2  # The size of a JSON or TOML job file.
LOCAL_STEP_MAX_FLOP = 10**11
"""The largest step that the buyer computes locally as a check: about two seconds on one CPU core."""
SWEEP_RUNS_MAX = 32  # A member's queue holds 100 jobs of one home, and on a market each waiting run has an auction.
