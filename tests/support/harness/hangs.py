"""A pytest plugin that fails a hung test with the stacks of its threads, trio tasks and child processes.

One time limit covers a test's set-up, call and teardown. When it has passed:

1. A watchdog thread records the stacks for the test's report.
2. It signals the main thread, which raises `Hung` and cancels its trio run, and it kills the test's own processes.
3. The test has GRACE_S to unwind, and its teardown has GRACE_S again. Steps 1 and 2 repeat whenever that runs out.
4. After INTERRUPTS_MAX interrupts in one phase, the watchdog ends the process. If native code holds the GIL, so that
   the watchdog cannot run, faulthandler's timer does. xdist then fails the test and starts a new worker.

pytest-timeout is not used: it either takes SIGALRM or ends the process at once, and hypothesis replays its failure.

The stacks of a sandboxed child need permission to use ptrace.
"""

import faulthandler
import math
import os
import shutil
import signal
import sys
import tempfile
import threading
from contextlib import contextmanager, suppress
from pathlib import Path
from time import monotonic

import psutil
import pytest
import trio

from support.harness import hang_processes, hang_tasks

DEFAULT_LIMIT_S = 300.0
MARKER_LIMITS_S = {"slow": 600.0, "long": 1_800.0, "gpu": 1_800.0, "soak": 5_400.0}
GRACE_S = 120.0  # for the cleanup after an interrupt, and for each step of the watchdog itself
RESEND_S = 0.1  # between signals, until the main thread has handled one
INTERRUPTS_MAX = 3  # in one phase of a test
DEBUGGER_MODULES = ("bdb", "pdb", "_pydevd", "pydevd")
WATCHDOG = "hang-watchdog"  # the name of the thread, and of the plugin object


class Hung(BaseException):
    """Interrupts a test at its time limit. Unlike pytest's `Failed`, it makes hypothesis stop without a replay."""


def pytest_addoption(parser):
    parser.addoption("--time-limit", type=float, metavar="SECONDS", help="time limit of every test; 0 turns it off")


def pytest_configure(config):
    config.addinivalue_line("markers", "time_limit(seconds): replaces the limit after which the test counts as hung")
    if hasattr(signal, "pthread_kill"):  # Windows cannot interrupt a thread.
        config.pluginmanager.register(Watchdog(config), WATCHDOG)


def time_limit_s(item: pytest.Item) -> float:
    """Return the time limit of a test, or 0 if it has none."""
    if item.config.getoption("usepdb") or item.config.getoption("trace") or _has_debugger():
        return 0
    if (limit_s := item.config.getoption("--time-limit")) is not None:
        return limit_s
    if marker := item.get_closest_marker("time_limit"):
        return marker.args[0] if marker.args else marker.kwargs["seconds"]
    return max([DEFAULT_LIMIT_S, *(MARKER_LIMITS_S.get(marker.name, 0) for marker in item.iter_markers())])


def _has_debugger() -> bool:
    if hasattr(sys, "monitoring") and sys.monitoring.get_tool(sys.monitoring.DEBUGGER_ID):
        return True
    return (getattr(sys.gettrace(), "__module__", None) or "").startswith(DEBUGGER_MODULES)


class Watchdog:
    """Times the tests of this process. In xdist's controller, it completes the reports of workers that have ended."""

    def __init__(self, config: pytest.Config):
        worker_input = getattr(config, "workerinput", None)
        self._is_worker = worker_input is not None
        if self._is_worker:
            self._folder = Path(worker_input["hang_folder"])
            name = worker_input["workerid"]
            self._last_report = os.open(self._folder / f"{name}.report", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        else:
            self._folder = Path(tempfile.mkdtemp(prefix="pytest-hangs-")).resolve()
            name = "main"
            self._last_report = os.dup(sys.__stderr__.fileno())  # pytest redirects the original during a test
        self._stacks_file = self._folder / f"{name}.stacks"
        self._condition = threading.Condition()
        self._deadline = None
        self._wake_time = math.inf  # of the watchdog thread
        self._exit_time = math.inf  # of faulthandler's timer
        self._is_closed = False
        self._limit_s = 0.0
        self._spared_pids = set()  # processes that are older than the test, or belong to a shared fixture
        self._unreported_hangs = []
        self._interrupts = 0  # in the current phase
        self._is_interruptible = False
        self._is_interrupt_due = False
        self._test_has_hung = False
        self._any_test_has_hung = False
        hang_processes.prepare_children(self._stacks_file)
        threading.Thread(target=self._watch, name=WATCHDOG, daemon=True).start()

    def expire_in(self, seconds: float) -> None:
        """Set the time that the current test has left.

        Most tests leave both timers as they are: on a busy machine, waking a thread takes longer than a quick test.
        """
        with self._condition:
            self._deadline = monotonic() + seconds
            if not GRACE_S / 2 <= self._exit_time - self._deadline <= GRACE_S:
                self._postpone_exit(seconds)
            if self._deadline < self._wake_time:
                self._condition.notify()

    def _postpone_exit(self, seconds: float = 0) -> None:
        faulthandler.dump_traceback_later(seconds + GRACE_S, file=self._last_report, exit=True)
        self._exit_time = monotonic() + seconds + GRACE_S

    def _cancel_exit(self) -> None:
        with self._condition:
            faulthandler.cancel_dump_traceback_later()
            self._exit_time = math.inf

    def _stop(self) -> None:
        with self._condition:
            self._deadline = None
            self._is_interrupt_due = False

    def _watch(self) -> None:
        with self._condition:
            while not self._is_closed:
                self._wake_time = self._deadline or math.inf
                if self._deadline is None:
                    self._cancel_exit()
                    self._condition.wait()
                elif (remaining_s := self._deadline - monotonic()) <= 0:
                    self._handle_hang()
                elif self._is_interrupt_due:
                    self._signal_main_thread()  # again: a signal just before a blocking call does not interrupt it
                    self._condition.wait(RESEND_S)
                else:
                    self._condition.wait(remaining_s)

    def _signal_main_thread(self) -> None:
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR2)

    def _handle_hang(self) -> None:
        if self._test_has_hung:
            heading = "The test still hangs after it was interrupted.\n"
        else:
            heading = f"The test has reached its time limit of {self._limit_s:g} s.\n"
        self._test_has_hung = True
        self._any_test_has_hung = True
        sections = [heading, *hang_tasks.thread_stacks(), *hang_tasks.task_trees()]
        processes = hang_processes.descendants(self._stacks_file)
        for process in sorted(processes, key=lambda process: process.pid):
            self._postpone_exit()
            sections.append(hang_processes.describe(process, self._stacks_file))
        self._unreported_hangs.append("\n".join(sections))
        if self._interrupts == INTERRUPTS_MAX:
            self._end_process(processes)
        self._interrupts += 1
        own_processes = hang_processes.without_families(processes, self._spared_pids)
        # The signal comes first. Otherwise the test would see its child die, and hypothesis would replay that failure.
        self._is_interrupt_due = True
        self._signal_main_thread()
        hang_processes.kill(own_processes)
        self.expire_in(GRACE_S)

    def _end_process(self, processes: set[psutil.Process]) -> None:
        first_hang, *later_hangs = self._unreported_hangs
        sections = [first_hang, *later_hangs[-1:], "The test cannot be interrupted, so its process ends.\n"]
        os.write(self._last_report, "\n".join(sections).encode(errors="replace"))
        hang_processes.kill(processes)
        if not self._is_worker:
            shutil.rmtree(self._folder)
        os._exit(1)

    def _interrupt(self, _signal_number, _frame) -> None:
        """Handle the watchdog's signal in the main thread."""
        __tracebackhide__ = True
        is_due = self._is_interrupt_due
        self._is_interrupt_due = False
        if not (is_due and self._is_interruptible):
            return
        error = Hung(f"the test has reached its time limit of {self._limit_s:g} s")
        if trio.lowlevel.in_trio_run():
            with suppress(trio.RunFinishedError):
                trio.lowlevel.current_trio_token().run_sync_soon(hang_tasks.cancel_run, error)
            if trio.lowlevel.currently_ki_protected():
                return  # An exception in trio's own code would abandon all tasks without their cleanup.
        raise error

    @contextmanager
    def _phase(self):
        """Allow interrupts in the block. Between phases, an exception would end the whole run."""
        with self._condition:
            self._interrupts = 0
            if self._test_has_hung and self._deadline is not None:
                self.expire_in(GRACE_S)
        try:
            self._is_interruptible = True
            yield
        finally:
            self._is_interruptible = False

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        self._test_has_hung = False
        self._limit_s = time_limit_s(item)
        if self._limit_s > 0:
            self._spared_pids = set(psutil.pids())
            signal.signal(signal.SIGUSR2, self._interrupt)
            self.expire_in(self._limit_s)
        else:
            self._cancel_exit()
        try:
            return (yield)
        finally:
            self._stop()

    @pytest.hookimpl(wrapper=True, trylast=True)
    def pytest_runtest_setup(self):
        with self._phase():
            return (yield)

    pytest_runtest_call = pytest_runtest_setup

    @pytest.hookimpl(wrapper=True, trylast=True)
    def pytest_runtest_teardown(self, item, nextitem):
        setup_state = item.session._setupstate
        finalizers = dict(setup_state.stack)
        try:
            with self._phase():
                try:
                    return (yield)
                except BaseException:
                    if self._test_has_hung:
                        self._finish_teardown(setup_state, finalizers, nextitem)
                    raise
        finally:
            self._stop()
            if self._test_has_hung:
                processes = hang_processes.descendants(self._stacks_file)
                hang_processes.kill(hang_processes.without_families(processes, self._spared_pids))

    def _finish_teardown(self, setup_state, finalizers, nextitem) -> None:
        """Run the finalizers that pytest drops after a BaseException, so that no patch reaches the next test."""
        setup_state.stack.update(finalizers)  # The lists in it have lost the finalizers that have run.
        try:
            setup_state.teardown_exact(nextitem)
        except (Hung, trio.Cancelled, BaseExceptionGroup):
            self._finish_teardown(setup_state, finalizers, nextitem)
            raise

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef, request):
        earlier_pids = None if fixturedef.scope == "function" else set(psutil.pids())
        try:
            result = yield
        except BaseException as error:
            if self._test_has_hung and fixturedef.cached_result is None:
                # pytest remembers only ordinary errors, so every test that shares the fixture would hang in it again.
                fixturedef.cached_result = (None, fixturedef.cache_key(request), (error, error.__traceback__))
            raise
        if earlier_pids is not None:
            self._spared_pids |= set(psutil.pids()) - earlier_pids
        return result

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self):
        """Fail the phase in which the limit was reached, even if it has swallowed `Hung` or is expected to fail."""
        self._is_interruptible = False
        report = yield
        with self._condition:
            if self._unreported_hangs:
                report.outcome = "failed"
                report.longrepr = "\n".join([*self._unreported_hangs, report.longreprtext])
                vars(report).pop("wasxfail", None)
                self._unreported_hangs.clear()
        return report

    @pytest.hookimpl(trylast=True)
    def pytest_exception_interact(self):
        """Restart faulthandler's timer, which pytest cancels at every failure."""
        with self._condition:
            self._cancel_exit()
            if self._deadline is not None:
                self._postpone_exit(max(0, self._deadline - monotonic()))

    def pytest_enter_pdb(self):
        self._stop()
        self._cancel_exit()

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node):
        node.workerinput["hang_folder"] = str(self._folder)

    @pytest.hookimpl(optionalhook=True)
    def pytest_handlecrashitem(self, report):
        """Add a dead worker's stacks to the report of its test, and kill the processes that it has left."""
        name = report.node.gateway.id
        stacks_file = self._folder / f"{name}.stacks"
        processes = hang_processes.heirs(stacks_file)
        sections = [report.longrepr, (self._folder / f"{name}.report").read_text(errors="replace")]
        sections += [hang_processes.describe(process, stacks_file) for process in processes]
        report.longrepr = "\n".join(sections)
        hang_processes.kill(processes)

    def pytest_unconfigure(self):
        with self._condition:
            self._is_closed = True
            self._cancel_exit()
            self._condition.notify()
        if not self._is_worker:
            for stacks_file in self._folder.glob("*.stacks"):  # Ctrl-C does not reach what a worker has started.
                hang_processes.kill(hang_processes.without_families(hang_processes.heirs(stacks_file), set()))
            shutil.rmtree(self._folder, ignore_errors=True)
        if self._any_test_has_hung:
            self._postpone_exit()  # Python would wait forever for a thread that the hung test has left.
