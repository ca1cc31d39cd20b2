"""Runs a provider's price rule in a child process, so that no fault of the rule can stop the node.

A thread would not do, since it cannot be killed and can hold the interpreter's lock. The rule is the owner's own code,
so the process has no sandbox. Parent and child exchange one line of JSON per call.
"""

from __future__ import annotations

import faulthandler
import inspect
import math
import numbers
import os
import random
import re
import reprlib
import runpy
import signal
import subprocess
import sys
import time
import traceback
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal
from pathlib import Path
from typing import Any, BinaryIO

import msgspec

from ..protocol.causes import shortened
from ..protocol.errors import LocalError
from ..protocol.limits.trade import RULE_CALL_S, RULE_LOAD_S, RULE_RESTART_S
from ..protocol.ports.price_rule import PricedJob, PriceRule, PriceRuleFailed, PricingNode, SeenMarket

PROBLEM_MAX_CHARS = 300
FAILURES_KEPT = 32
IMPLAUSIBLE_FACTOR = 10_000  # A price that far above both the fixed price and the limit is in another unit.
VIRTUAL_STEP_S = 0.1  # A simulated call takes a multiple of this, so that a quick rule leaves a run reproducible.
_HANG_LINE = b"Timeout ("  # How `faulthandler` begins its traceback.


class _Question(msgspec.Struct):
    node_name: str
    arguments: tuple[PricedJob, PricingNode, SeenMarket] | None  # None only loads the file.


class _Answer(msgspec.Struct):
    price: float | None = None
    problem: str = ""
    seconds: float = 0.0  # The duration of the call, without loading the file.


class _Pause(msgspec.Struct, frozen=True):
    """The time after a hang or a crash in which one version of the file is not called."""

    version: int
    until_s: float
    problem: str


class RuleFile:
    """The process of one rule file. Its methods block, and only one thread may call them at a time.

    The file is loaded again when it changes. After a hang or a crash, that node's calls fail until it changes, or for
    RULE_RESTART_S on the clock `now_s`. `seed` seeds the `random` module. `failures` counts the failed calls by their
    message.
    """

    def __init__(self, path: Path | str, now_s: Callable[[], float] = time.monotonic, seed: int | None = None) -> None:
        self._path = Path(path).absolute()
        if not self._path.is_file():
            fix = "give a Python file that defines price(job, node, market)"
            raise LocalError(f"{path} is not a file", field="price-rule", fix=fix)
        self._now_s = now_s
        self._seed = seed
        self._child: subprocess.Popen[bytes] | None = None
        self._pauses = dict[str, _Pause]()
        self._is_closed = False
        self.failures = Counter[str]()

    def __enter__(self) -> RuleFile:
        return self

    def __exit__(self, *_: object) -> None:
        self._is_closed = True
        self._stop()

    @property
    def version(self) -> int:
        """The file's modification time, or 0 if it is missing."""
        try:
            return self._path.stat().st_mtime_ns
        except OSError:
            return 0

    def check(self) -> str:
        """Load the file, and return what is wrong with it or an empty string."""
        return self._ask(_Question("", None)).problem

    def price(self, job: PricedJob, node: PricingNode, market: SeenMarket, node_name: str = "") -> float | None:
        """Call the rule. Each `node_name` has its own copy of the file's globals. Raises PriceRuleFailed."""
        return self._price_of(self._ask(_Question(node_name, (job, node, market))))

    def _price_of(self, answer: _Answer) -> float | None:
        if answer.problem:
            is_counted_apart = answer.problem in self.failures or len(self.failures) < FAILURES_KEPT
            self.failures[answer.problem if is_counted_apart else "other failures"] += 1
            raise PriceRuleFailed(answer.problem)
        return answer.price

    def blocking_rule(self, node_name: str) -> PriceRule:
        """Return the rule of a simulated node.

        A call blocks the event loop, and its measured duration then passes in virtual time. A node's calls wait for one
        another, as they do on a real node.
        """
        import trio  # The rule's process runs this module too, and starts sooner without it.

        free_at_s = -math.inf

        async def rule(job: PricedJob, node: PricingNode, market: SeenMarket) -> float | None:
            nonlocal free_at_s
            answer = self._ask(_Question(node_name, (job, node, market)))
            free_at_s = max(free_at_s, trio.current_time()) + virtual_seconds(answer.seconds)
            if free_at_s > trio.current_time():
                await trio.sleep_until(free_at_s)
            return self._price_of(answer)

        return rule

    def _ask(self, question: _Question) -> _Answer:
        if self._is_closed:
            return _Answer(problem="the node is stopping")
        version = self.version
        pause = self._pauses.get(question.node_name)
        if pause is not None and pause.version == version and self._now_s() < pause.until_s:
            return _Answer(problem=pause.problem)
        line = b""
        try:
            child = self._child = self._child or self._start()
            assert child.stdin is not None and child.stdout is not None
            child.stdin.write(msgspec.json.encode(question) + b"\n")
            child.stdin.flush()
            line = child.stdout.readline()
            if line.startswith(_HANG_LINE):
                line += child.stdout.readline() + child.stdout.readline()
            return msgspec.json.decode(line, type=_Answer)
        except (OSError, ValueError, msgspec.DecodeError):
            self._stop()
            problem = self._why_ended(line.decode(errors="replace"))
            self._pauses[question.node_name] = _Pause(version, self._now_s() + RULE_RESTART_S, problem)
            return _Answer(problem=problem, seconds=RULE_CALL_S if line.startswith(_HANG_LINE) else 0.0)

    def _start(self) -> subprocess.Popen[bytes]:
        seed = "" if self._seed is None else str(self._seed)
        command = [sys.executable, "-P", "-m", __name__, str(self._path), seed]
        return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)

    def _why_ended(self, output: str) -> str:
        if not output.startswith(_HANG_LINE.decode()):
            return f"{self._path.name} ended its process"
        place = re.search(r'File "(.*)", line (\d+)', output)
        where = f" in {Path(place[1]).name}, line {place[2]}" if place else ""
        return f"{self._path.name} hung{where}: a call may take {RULE_CALL_S:g} s, and loading {RULE_LOAD_S:g} s"

    def _stop(self) -> None:
        child = self._child
        self._child = None
        if child is not None:
            child.kill()
            if hasattr(os, "killpg"):
                with suppress(OSError):
                    os.killpg(child.pid, signal.SIGKILL)  # The processes that the rule has started.
            with suppress(OSError), child:  # This closes the pipes and waits.
                pass


def virtual_seconds(measured_s: float) -> float:
    """Return the time that a call takes in the simulator: none if it is below one step, and else the nearest step."""
    return 0.0 if measured_s < VIRTUAL_STEP_S else VIRTUAL_STEP_S * round(measured_s / VIRTUAL_STEP_S)


def _cpu_wait_s() -> float:
    """Return how long this thread has waited for a free CPU so far, or 0 where the kernel does not tell."""
    try:
        return int(Path("/proc/thread-self/schedstat").read_text().split()[1]) / 1e9
    except (OSError, ValueError, IndexError):
        return 0.0


def _timed_call(rule: Any, arguments: tuple[PricedJob, PricingNode, SeenMarket], path: Path) -> _Answer:
    """Call a rule and measure it. Waiting for a CPU does not count, since a study keeps all of them busy."""
    began_s = time.monotonic()
    earlier_wait_s = _cpu_wait_s()
    try:
        answer = _checked_price(rule(*arguments), arguments[0])
    except BaseException as error:  # The rule may raise anything, including SystemExit.
        answer = _Answer(problem=_describe(error, path))
    wait_s = _cpu_wait_s() - earlier_wait_s
    answer.seconds = max(0.0, time.monotonic() - began_s - wait_s)
    return answer


def _checked_price(value: object, job: PricedJob) -> _Answer:
    if value is None:
        return _Answer()
    if not isinstance(value, numbers.Real | Decimal) or isinstance(value, bool) or not 0 <= float(value) < math.inf:
        return _Answer(problem=f"price() returned {reprlib.repr(value)}; return a price in CYX, or None to decline")
    if float(value) > IMPLAUSIBLE_FACTOR * max(job.fixed_price, job.max_price):
        return _Answer(
            problem=f"price() returned over {IMPLAUSIBLE_FACTOR:,} times the buyer's limit; prices are in CYX"
        )
    return _Answer(float(value))


def _is_rule(rule: Any) -> bool:
    try:
        inspect.signature(rule).bind("job", "node", "market")
    except TypeError:
        return False
    return not inspect.iscoroutinefunction(rule)


def _describe(error: BaseException, path: Path) -> str:
    """Return an error's type and message, with the last line of the rule that led to it."""
    lines = [frame.lineno for frame in traceback.extract_tb(error.__traceback__) if frame.filename == str(path)]
    place = f"{path.name}, line {lines[-1]}" if lines else path.name
    return f"{place}: {type(error).__name__}: {error}"


def _answer(question: _Question, path: Path, modules: dict[str, tuple[int, Any]], pipe: BinaryIO) -> _Answer:
    """Load the file if it has changed, and call its rule. A watchdog ends the process if either takes too long."""
    try:
        faulthandler.dump_traceback_later(RULE_LOAD_S, file=pipe, exit=True)
        changed_at_ns = path.stat().st_mtime_ns
        if modules.get(question.node_name, (None,))[0] != changed_at_ns:
            modules[question.node_name] = changed_at_ns, runpy.run_path(str(path), run_name="price_rule").get("price")
        rule = modules[question.node_name][1]
        if not _is_rule(rule):
            return _Answer(problem=f"{path.name} has no plain function `def price(job, node, market)`")
        if question.arguments is None:
            return _Answer()
        faulthandler.dump_traceback_later(RULE_CALL_S, file=pipe, exit=True)
        return _timed_call(rule, question.arguments, path)
    except BaseException as error:  # The file may raise anything, including SystemExit.
        return _Answer(problem=_describe(error, path))
    finally:
        faulthandler.cancel_dump_traceback_later()


def _serve(path: Path, seed: str) -> None:
    """Answer questions until the parent closes the pipe. What the rule prints goes to standard error."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    questions = os.fdopen(os.dup(0), "rb")
    answers = os.fdopen(os.dup(1), "wb")
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(2, 1)
    if hasattr(os, "register_at_fork"):  # The parent notices a crash only when every copy of the pipe is closed.
        os.register_at_fork(after_in_child=answers.close)
    sys.stdout = sys.stderr
    sys.path.append(str(path.parent))
    random.seed(seed or None)
    modules = dict[str, tuple[int, Any]]()
    for line in questions:
        answer = _answer(msgspec.json.decode(line, type=_Question), path, modules, answers)
        answer.problem = shortened(answer.problem.encode(errors="replace").decode(), PROBLEM_MAX_CHARS)
        answers.write(msgspec.json.encode(answer) + b"\n")
        answers.flush()


if __name__ == "__main__":
    _serve(Path(sys.argv[1]), sys.argv[2])
