"""The driver that takes a run from its specification or captured job to its result. It imports no torch."""
