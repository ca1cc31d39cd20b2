"""A package, so that its shared network stops before other tests run."""
