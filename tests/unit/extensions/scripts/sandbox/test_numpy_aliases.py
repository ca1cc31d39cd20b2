"""The aliases that NumPy has removed, in a job's environment with the real NumPy."""

import subprocess
import sysconfig
from textwrap import dedent

import pytest

from cyxnode.extensions.scripts.sandbox.inside.environment import create_environment


@pytest.fixture
def run(tmp_path):
    python = create_environment(tmp_path / "environment", [sysconfig.get_path("purelib")])

    def run(script: str) -> tuple[str, list[str]]:
        (tmp_path / "main.py").write_text(dedent(script))
        process = subprocess.run([python, tmp_path / "main.py"], capture_output=True, text=True)
        assert not process.returncode, process.stderr
        return process.stdout.strip(), process.stderr.splitlines()

    return run


def test_a_removed_alias_gives_its_equivalent(run):
    output, _ = run("""
        import numpy as np
        from numpy import NaN
        assert np.Inf == -np.NINF == np.inf and NaN is np.nan and np.float_ is np.float64 and np.bool8 is np.bool_
        assert (np.float, np.int, np.object, np.str) == (float, int, object, str) and np.bool is np.bool_
        print(np.product([2, 3]), np.trapz([1, 3]), np.trapezoid([1, 3]), np.in1d([[1, 2], [3, 4]], [2], invert=True))
    """)
    assert output == "6 2.0 2.0 [ True False  True  True]"


def test_every_listed_alias_has_a_value(run):
    output, _ = run("""
        import numpy as np, _cyxnode_numpy_aliases as aliases
        print(all(eval(f"np.{name}") is not None for name in aliases._REMOVED_IN_1_24 | aliases._REMOVED_IN_2))
    """)
    assert output == "True"


def test_numpy_is_not_imported_early_and_all_processes_write_one_line(run):
    output, log = run("""
        import importlib.util, subprocess, sys
        assert importlib.util.find_spec("numpy") and "numpy" not in sys.modules
        subprocess.run([sys.executable, "-c", "import numpy; print(numpy.Inf)"])
        import numpy
        print(numpy.Inf, numpy.Inf)
    """)
    assert output == "inf\ninf inf"
    assert len(log) == 1 and log[0].startswith("cyxnode: NumPy 2.") and "np.Inf" in log[0]


def test_code_that_probes_sees_the_real_numpy(run):
    output, log = run("""
        import contextlib, numpy as np
        found = [hasattr(np, "Inf"), getattr(np, "float_", False), "NaN" in dir(np), hasattr(np, "asfarray")]
        try: found.append(np.Inf)
        except (KeyError, AttributeError): pass
        try: from numpy import NaN; found.append(NaN)
        except ImportError: pass
        try:
            if np: found.append(np.product([1]))
        except: pass
        with contextlib.suppress(AttributeError): found.append(np.float)
        print(found)
    """)
    assert (output, log) == ("[False, False, False, False]", [])


def test_a_block_that_would_not_catch_the_error_gets_the_alias(run):
    output, _ = run("""
        import contextlib, numpy as np
        with contextlib.nullcontext(): print(np.Inf)
        try: print(np.Inf)
        except KeyboardInterrupt: pass
        try: np.absent
        except AttributeError: print(np.Inf)
        try:
            def best():
                return np.Inf
        except Exception: pass
        print(best(), hasattr(np, "Inf"))
    """)
    assert output == "inf\ninf\ninf\ninf False"


@pytest.mark.slow
def test_the_libraries_of_the_node_are_imported_in_silence(run):
    assert run("import datasets, pandas, scipy.stats, sklearn.linear_model") == ("", [])
