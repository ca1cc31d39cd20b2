"""Attack scenarios for py-libp2p. Each passes with all patches, and fails without the patch that it names.

As a program, it prints JSON. With "all", it prints each scenario's error (or null) with all patches applied. With a
scenario's name, it prints the error without that scenario's patch; a following "needed" means that an error is
expected. CYXNODE_FAST_GOSSIP selects the gossip path. It needs its own process, because the unpatched library can crash
the event loop.
"""

from __future__ import annotations

import json
import sys
import warnings

import gossip_weaknesses  # noqa: F401 -- each adds its own to SCENARIOS
import stream_weaknesses  # noqa: F401
from weaknesses import HANG_S, SCENARIOS, WEAK_S, outcome


def main() -> None:
    warnings.simplefilter("ignore")
    name, *needed = sys.argv[1:]
    if name == "all":
        print(json.dumps({name: outcome(run, (), HANG_S) for name, (_, run) in SCENARIOS.items()}))
        return
    patch_name, run = SCENARIOS[name]
    print(json.dumps(outcome(run, (patch_name,), WEAK_S if needed else HANG_S)))


if __name__ == "__main__":
    main()
