"""A pytest plugin that records how long each test takes, and starts the longest files first.

Each test process takes the next file when it is free, so a long file that starts late would end alone. The order comes
from `tests/durations.tsv`. To renew that table from recorded runs:

    python tests/support/harness/durations.py build/tests/*.tsv

On a busy machine the clock says little about a test's cost, so its CPU time is recorded too. That includes the
processes that the test has waited for, and goes to the test during which they end.

In tests of real processes, about half of the CPU time goes to imports. A command costs one to two seconds, and three
more if it loads PyTorch. So share a network or a runner among the tests that do not damage it, start no node that the
test does not look at, and run short commands with `commands.in_process`. Tests of real workers can share the fixture
`fork_server`.
"""

import os
import sys
import time
from collections import Counter
from pathlib import Path

import pytest

TABLE = Path("tests/durations.tsv")  # relative to the root of the repository
LISTED_MIN_S = 20  # Shorter files fill the end of a run in any order.
STUDIO_FOLDER = "tests/studio"
# These long files start networks of their own. With them, the studio's tests would outlast all others.
SEPARATE_STUDIO_FILES = ("test_first_screen.py", "test_shared_pc.py", "test_views_agree.py")


def distribution_unit(test_id):
    """Return what one process runs as a whole: the test's file, or all the studio's tests that share a network."""
    file = test_id.partition("::")[0]
    folder, _, name = file.rpartition("/")
    return folder if folder == STUDIO_FOLDER and name not in SEPARATE_STUDIO_FILES else file


def pytest_addoption(parser):
    parser.addoption("--record-durations", type=Path, help="append each test's seconds and CPU seconds to this file")


def pytest_collection_modifyitems(config, items):
    rows = (line.split("\t") for line in (config.rootpath / TABLE).read_text().splitlines())
    durations_s = {unit: int(seconds) for seconds, unit in rows}
    items.sort(key=lambda item: -durations_s.get(distribution_unit(item.nodeid), 0))


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    from xdist.scheduler import LoadFileScheduling

    class Scheduling(LoadFileScheduling):
        def _split_scope(self, nodeid):
            return distribution_unit(nodeid)

        def remove_node(self, node):
            """Return the test in which a worker has ended, and queue its other tests. xdist would repeat that one."""
            units = self.assigned_work.pop(node)
            test_ids = [test_id for unit in units.values() for test_id, is_done in unit.items() if not is_done]
            if not test_ids:
                return None
            units[distribution_unit(test_ids[0])][test_ids[0]] = True
            self.workqueue.update({name: unit for name, unit in units.items() if not all(unit.values())})
            for other_node in self.nodes:
                self._reschedule(other_node)
            return test_ids[0]

        def _reschedule(self, node):
            if node not in self.registered_collections:
                return  # A new worker is still collecting.
            super()._reschedule(node)
            # A worker starts a test only when it knows the next one, or that there is none.
            while not node.shutting_down and self._pending_of(self.assigned_work[node]) < 2:
                super()._reschedule(node)

    return Scheduling(config, log) if config.getoption("dist") == "loadfile" else None


def cpu_seconds():
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    began_at_s = time.monotonic()
    earlier_cpu_s = cpu_seconds()
    try:
        return (yield)
    finally:
        if path := item.config.getoption("--record-durations"):
            with (item.config.invocation_params.dir / path).open("a") as file:
                file.write(f"{time.monotonic() - began_at_s:.2f}\t{cpu_seconds() - earlier_cpu_s:.2f}\t{item.nodeid}\n")


def table_of(*records):
    """Return the text of the table for the files that `--record-durations` has written."""
    durations_s = Counter()
    for line in (line for record in records for line in record.read_text().splitlines()):
        seconds, _cpu_seconds, test_id = line.split("\t", 2)
        durations_s[distribution_unit(test_id)] += float(seconds)
    return "".join(f"{seconds:.0f}\t{unit}\n" for unit, seconds in durations_s.most_common() if seconds >= LISTED_MIN_S)


if __name__ == "__main__":
    TABLE.write_text(table_of(*map(Path, sys.argv[1:])))
