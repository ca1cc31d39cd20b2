"""Models, jobs and workers with which `precision.py` and `step_limits.py` calibrate the limits of verification."""
