"""Runs tests on the stand-in device, in a process of their own: the device cannot be removed from a process.

    @on_standin
    def test_it(device, monkeypatch):
        standin.SETTINGS.rounding = 1e-7
        ...

The tests of one file share one process; settings and counts are reset before each. `device` and `monkeypatch` are made
there. Other arguments (parameters, `tmp_path`) are pickled.
"""

from __future__ import annotations

import functools
import importlib.util
import inspect
import os
import pickle
import subprocess
import sys
import traceback

import pytest

_MADE_IN_CHILD = {"device", "monkeypatch"}
_CHILD = pytest.StashKey[subprocess.Popen]()


def on_standin(test):
    """Decorator for a test function; put it below any `parametrize`."""
    names = [name for name in inspect.signature(test).parameters if name not in _MADE_IN_CHILD]

    @functools.wraps(test)
    def run(request, **arguments):
        child = _child_of(request.node.getparent(pytest.Module))
        pickle.dump((test.__module__, inspect.getfile(test), test.__name__, pickle.dumps(arguments)), child.stdin)
        child.stdin.flush()
        try:
            failure = pickle.load(child.stdout)
        except EOFError:
            failure = f"the stand-in's process ended with code {child.wait()}"
        if failure:
            pytest.fail(failure, pytrace=False)

    kind = inspect.Parameter.POSITIONAL_OR_KEYWORD
    run.__signature__ = inspect.Signature([inspect.Parameter(name, kind) for name in ("request", *names)])
    return pytest.mark.slow(run)


def _child_of(module):
    child = module.stash.get(_CHILD, None)
    if child is None or child.poll() is not None:
        child = subprocess.Popen([sys.executable, __file__], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        module.stash[_CHILD] = child
        module.addfinalizer(functools.partial(_end, child))
    return child


def _end(child):
    with child:
        child.kill()


def _load(name, path):
    if name not in sys.modules:
        spec = importlib.util.spec_from_file_location(name, path)
        sys.modules[name] = importlib.util.module_from_spec(spec)
        sys.modules.setdefault(name.partition(".")[0], sys.modules[name])  # pickle imports the top package
        spec.loader.exec_module(sys.modules[name])
    return sys.modules[name]


def _serve():
    """Run each test that is named on standard input, and answer with its traceback or an empty text."""
    answers = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    import standin
    from cyxnode.executor.device.determinism import pin_torch

    pin_torch()
    device = standin.install()
    while sys.stdin.buffer.peek(1):
        module, path, name, arguments = pickle.load(sys.stdin.buffer)
        failure = ""
        try:
            test = inspect.unwrap(getattr(_load(module, path), name))
            with pytest.MonkeyPatch.context() as monkeypatch:
                made = {"device": device, "monkeypatch": monkeypatch}
                wanted = {key: made[key] for key in inspect.signature(test).parameters if key in made}
                standin.reset()
                test(**wanted, **pickle.loads(arguments))
        except (Exception, pytest.fail.Exception) as error:
            *_, (frame, _) = (one for one in traceback.walk_tb(error.__traceback__) if _in(one[0], path, __file__))
            values = "".join(f"\n  {key} = {value!r:.200}" for key, value in frame.f_locals.items())
            failure = f"{traceback.format_exc()}\nlocal variables of {frame.f_code.co_name}:{values}"
        pickle.dump(failure, answers)
        answers.flush()


def _in(frame, *paths):
    return frame.f_code.co_filename in paths


if __name__ == "__main__":
    _serve()
