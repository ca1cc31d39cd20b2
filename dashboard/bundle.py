"""Keeps `python -m cyxnode.dashboard.bundle` working."""

import runpy

if __name__ == "__main__":
    runpy.run_module("cyxnode.status.page.bundle", run_name="__main__")
