"""Import paths of release 0.3.0. The code is in `frontend.jobs`."""
