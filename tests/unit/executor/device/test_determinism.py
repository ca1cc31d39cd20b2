"""The choice of the CPU's instruction set."""

import pytest

from cyxnode.executor.device import determinism


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ("sse4_1", "default"),
        ("avx2", "avx2"),
        ("avx2 avx512f", "avx2"),
        ("avx2 avx512f avx512bw avx512dq avx512vl", "avx512"),
        ("avx2 sse4a", "avx2"),
        ("avx2 sse4a avx512f avx512bw avx512dq avx512vl", "avx512-onednn"),
        ("", "avx2"),
    ],
)
def test_auto_is_the_fastest_instruction_set_that_the_cpu_has_in_full(monkeypatch, flags, expected):
    monkeypatch.setattr(determinism, "_cpu_flags", lambda: set(flags.split()) or None)
    assert determinism.choose_instructions("auto") == expected
    assert determinism.choose_instructions("default") == "default"
