"""The simulated weeks of `shared_pcs.py`: their calendar, their machines and their measurements."""
