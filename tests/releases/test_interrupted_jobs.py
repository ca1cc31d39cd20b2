"""Jobs that an update interrupts go on under their contracts, on real processes and across a change of protocol.

Release 0.8.0 wrote the homes in `32adc7835/interrupted`. Its worker was stopped while it ran a script with `--restart`,
and a verified training waited in its queue. The script's environment and certificates are left out of the archive,
since they name the recording machine. The stored home of that release has a training that is paused half-way.
"""

import json
from pathlib import Path

import pytest

from releases.stored_home import outcomes
from support.processes.script_sandbox import needs_bubblewrap

HOMES = Path(__file__).parent / "32adc7835" / "interrupted"


@pytest.mark.slow
@pytest.mark.long
@needs_bubblewrap
def test_a_restarting_script_and_a_queued_training_of_release_0_8_complete(tmp_path, all_cores):
    *_, (_, results) = outcomes(HOMES, json.loads((HOMES / "checks.json").read_text()), tmp_path.resolve())
    assert results == [
        ["completed", "not verified", [["FfobHCiZ9M9g7VAp6Dx6ymRcNdATnan3QTSWRpZg77q1", "paid"]], 7],
        ["completed", "approved by jurors", [["AC9ZUvwP3rjzD2jFSW6qB9T7m4SM5bMVuVFTREV8kpwR", "paid"]], 5],
        "half, and the rest after 1 restart",
        3,
    ]
