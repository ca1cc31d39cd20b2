"""Runs a node that never ends a contract for slow steps, so that a test's job keeps its contract on a busy machine.

`python patient_node.py ARGUMENTS` runs `cyxnode ARGUMENTS`.
"""

import math
import sys
from unittest.mock import patch


def patient_nodes():
    """Return a context in which `commands` starts its processes through this program."""
    return patch("support.processes.commands.CYXNODE", [sys.executable, "-P", __file__])


if __name__ == "__main__":
    from cyxnode.cli.main import main
    from cyxnode.common.postponed import enable_postponing

    enable_postponing()  # as `main` does before it imports the node
    with patch("cyxnode.scheduler.worker.training.overrun.OVERRUN_MIN_S", math.inf):
        main()
