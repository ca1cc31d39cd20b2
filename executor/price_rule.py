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
_HANG_LINE = b"Timeout ("  # How `faulthandler` begins its traceback.


class _Question(msgspec.Struct):
    node_name: str
    arguments: tuple[PricedJob, PricingNode, SeenMarket] | None  # None only loads the file.


class _Answer(msgspec.Struct):
    price: float | None = None
    problem: str = ""


class RuleFile:
    """The process of one rule file. Its methods block, and only one thread may call them at a time.

    The file is loaded again when it changes. After a hang or a crash, calls fail until it changes, or for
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
        self._restart_at_s = -math.inf
        self._last_exit = ""
        self._failed_version = 0
        self._is_closed = False
        self.failures = Counter[str]()

    def __enter__(self) -> RuleFile:
        return self

    def __exit__(self, *_: object) -> None:
        self._is_closed = True
        self._stop()

    def check(self) -> str:
        """Load the file, and return what is wrong with it or an empty string."""
        return self._ask(_Question("", None)).problem

    def price(self, job: PricedJob, node: PricingNode, market: SeenMarket, node_name: str = "") -> float | None:
        """Call the rule. Each `node_name` has its own copy of the file's globals. Raises PriceRuleFailed."""
        answer = self._ask(_Question(node_name, (job, node, market)))
        if answer.problem:
            is_counted_apart = answer.problem in self.failures or len(self.failures) < FAILURES_KEPT
            self.failures[answer.problem if is_counted_apart else "other failures"] += 1
            raise PriceRuleFailed(answer.problem)
        return answer.price

    def blocking_rule(self, node_name: str) -> PriceRule:
        """Return the rule of a simulated node. It blocks the event loop, so that no virtual time passes."""

        async def rule(job: PricedJob, node: PricingNode, market: SeenMarket) -> float | None:
            return self.price(job, node, market, node_name)

        return rule

    def _ask(self, question: _Question) -> _Answer:
        version = _version_of(self._path)
        if self._is_closed or (version == self._failed_version and self._now_s() < self._restart_at_s):
            return _Answer(problem=self._last_exit or "the node is stopping")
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
            self._last_exit = self._why_ended(line.decode(errors="replace"))
            self._restart_at_s = self._now_s() + RULE_RESTART_S
            self._failed_version = version
            return _Answer(problem=self._last_exit)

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


def _version_of(path: Path) -> int:
    """Return a file's modification time, or 0 if it is missing."""
    try:
        return path.stat().st_mtime_ns
    except OSError:
        return 0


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
        return _checked_price(rule(*question.arguments), question.arguments[0])
    except BaseException as error:  # The rule may raise anything, including SystemExit.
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
