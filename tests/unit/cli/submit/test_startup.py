"""`cyxnode finetune` shortens its imports, in a new process and without changing what they provide."""

import subprocess
import sys

import pytest

pytest.importorskip("peft")

IMPORTS = """
import collections, sys
from cyxnode.common.library_imports import import_transformers, without_unused_libraries

reads = collections.Counter()
sys.addaudithook(lambda event, arguments: event == "open" and reads.update([str(arguments[0])]))
with without_unused_libraries():
    import_transformers()
    from transformers import models, utils

    assert not utils.is_scipy_available()
assert [count for path, count in reads.items() if path.endswith("/albert/modeling_albert.py")] == [1]
assert "scipy" not in sys.modules

from transformers.utils import import_utils

import_utils.create_import_structure_from_path.cache_clear()
scanned = import_utils.define_import_structure.__wrapped__(models.__file__)
assert scanned == import_utils.define_import_structure(models.__file__)
"""


@pytest.mark.slow
def test_transformers_reads_its_models_once_and_finds_the_same_classes():
    subprocess.run([sys.executable, "-c", IMPORTS], check=True)
