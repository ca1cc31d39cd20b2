"""The auction of one contract, from the announcement to its start on the chain."""
