"""`make fuzz` succeeds only if the fuzzer ran and found nothing."""

import subprocess
from pathlib import Path

import pytest

MAKEFILE = Path(__file__).parents[2] / "Makefile"


@pytest.mark.parametrize(
    ("output", "exit_code", "succeeds"),
    [
        ("stat::number_of_executed_units: 9", 0, True),
        ("stat::number_of_executed_units: 9", 77, False),
        ("ImportError: a module was renamed", 1, False),
        ("nothing ran", 0, False),
    ],
)
def test_the_target_reports_how_the_fuzzer_ended(tmp_path, output, exit_code, succeeds):
    python = tmp_path / ".venv" / "bin" / "python"
    python.parent.mkdir(parents=True)
    python.write_text(f'#!/bin/sh\ncase "$*" in *atheris_run*) echo "{output}" >&2; exit {exit_code};; esac\n')
    python.chmod(0o755)
    command = ["make", "-s", "-f", MAKEFILE, "-o", ".venv/.ready", "fuzz", "TARGETS=message"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert (result.returncode == 0) == succeeds
    assert output in result.stdout
