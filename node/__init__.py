"""A provider: its slots, models, owner's rules and metrics around the scheduler. `provider.open_provider` runs one."""
