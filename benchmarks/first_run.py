"""Measures how long a newcomer waits for `make demo` in a fresh clone, phase by phase, also with an older release.

Each run has a clone and empty caches of its own, and takes its packages from where pip is configured to look. A phase
ends with a line of the output. The versions take turns, and the run with the median time counts. These are
wall-clock times, so the machine must be idle.

The demo is timed to the end of its paid job, with the CPU build of PyTorch.

    .venv/bin/python benchmarks/first_run.py [--json] [--old COMMIT] [--repeats N]
"""

from __future__ import annotations

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from itertools import pairwise
from pathlib import Path

from reporting.store import ROOT, store_result

DEMO_OF_RELEASE_MAX = 0.67
PHASE_ENDS = {
    "environment": r"Installing cyxnode\.",
    "cyxnode": r"PyTorch: ",
    "torch": r"Installing the dependencies\.",
    "dependencies": r"cyxnode is installed\.",
    "network": r".* s  buyer ",
}
CACHE_VARIABLES = ("PIP_CACHE_DIR", "DENO_DIR", "XDG_CACHE_HOME", "TMPDIR")


def run_demo(commit: str) -> dict[str, float]:
    """Run `make demo` in a fresh clone of a commit. Return the time of the whole, and of each phase."""
    with tempfile.TemporaryDirectory() as folder:
        clone = Path(folder, "clone")
        subprocess.run(["git", "clone", "--quiet", "--no-checkout", ROOT, clone], check=True)
        subprocess.run(["git", "checkout", "--quiet", commit], cwd=clone, check=True)
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "CYXNODE_"))}
        environment |= {name: tempfile.mkdtemp(dir=folder) for name in CACHE_VARIABLES}
        environment |= {"PYTHONUNBUFFERED": "1", "CYXNODE_UPNP": "0"}
        times_s = {"start": time.monotonic()}
        with subprocess.Popen(
            ["make", "demo"], cwd=clone, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as make:
            for line in make.stdout:
                print(f"{time.monotonic() - times_s['start']:6.1f} s | {line}", end="", file=sys.stderr)
                times_s |= {phase: time.monotonic() for phase, pattern in PHASE_ENDS.items() if re.match(pattern, line)}
        times_s["job"] = time.monotonic()
    if make.returncode or list(times_s) != ["start", *PHASE_ENDS, "job"]:
        raise SystemExit(f"`make demo` of {commit} ended with code {make.returncode}, after {', '.join(times_s)}")
    phases = {f"{phase}_s": times_s[phase] - times_s[previous] for previous, phase in pairwise(times_s)}
    return {"demo_s": times_s["job"] - times_s["start"], **phases}


def main() -> int:
    """Print and store the figures. Return 1 if the demo is not enough faster than that of the older release."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--old", metavar="COMMIT", help="the release to compare with")
    parser.add_argument("--repeats", type=int, default=1)
    options = parser.parse_args()
    commits = {"": "HEAD"} | ({"old_": options.old} if options.old else {})
    rounds = [{prefix: run_demo(commit) for prefix, commit in commits.items()} for _ in range(options.repeats)]
    figures = {}
    for prefix in commits:
        runs = sorted((results[prefix] for results in rounds), key=lambda run: run["demo_s"])
        figures |= {prefix + name: round(value, 1) for name, value in runs[len(runs) // 2].items()}
    if options.old:
        figures["demo_of_release"] = round(figures["demo_s"] / figures["old_demo_s"], 3)
    store_result("first_run", figures)
    lines = (f"{name:24} {value}" for name, value in figures.items())
    print(json.dumps(figures, indent=1) if options.json else "\n".join(lines))
    return int(figures.get("demo_of_release", 0) > DEMO_OF_RELEASE_MAX)


if __name__ == "__main__":
    sys.exit(main())
