"""The run record: the settings, data hashes, events, metrics and files of a training run."""
