"""What a stranger can do to py-libp2p, as scenarios: each passes with all cures, and fails without the cure it names.

Run as a program it prints JSON. "all": by scenario, what went wrong with all cures (null: nothing). The name of a
scenario: what went wrong without its cure; "needed" after it says that something will. CYXNODE_FAST_GOSSIP chooses the
path of gossip. A process of its own, because the uncured library may take the whole event loop with it.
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
    cure, run = SCENARIOS[name]
    print(json.dumps(outcome(run, (cure,), WEAK_S if needed else HANG_S)))


if __name__ == "__main__":
    main()
