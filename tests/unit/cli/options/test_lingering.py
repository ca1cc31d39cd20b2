"""When --service enables lingering. tests/machines does it with a real logind."""

import io

import pytest

from cyxnode.cli.options import lingering
from support.harness.command_line import refused


@pytest.fixture
def loginctl(tmp_path, monkeypatch):
    program = tmp_path / "loginctl"
    program.write_text('#!/bin/sh\necho "$@" > "$0.called"\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(lingering, "lingers", lambda: False)
    return program


@pytest.mark.parametrize(
    ("choice", "yes", "answer", "is_enabled"),
    [
        (True, False, None, True),
        (None, False, None, False),
        (None, False, "\n", True),
        (None, False, "n\n", False),
        (None, False, "", False),
        (None, True, "y\n", False),
        (False, False, "y\n", False),
    ],
)
def test_lingering_needs_the_flag_or_an_answer(loginctl, monkeypatch, capsys, choice, yes, answer, is_enabled):
    monkeypatch.setattr(lingering, "_is_interactive", lambda: answer is not None)
    monkeypatch.setattr("sys.stdin", io.StringIO(answer))
    lingering.offer_lingering(choice, yes=yes, as_json=False)
    assert loginctl.with_suffix(".called").exists() == is_enabled
    assert ("add --linger" in capsys.readouterr().out) == (choice is None and not is_enabled)


def test_a_refusal_by_logind_names_the_command_for_an_administrator(loginctl, capsys):
    loginctl.write_text("#!/bin/sh\necho Access denied >&2\nexit 1\n")
    lingering.offer_lingering(True, yes=False, as_json=True)
    assert "Access denied (fix: run `sudo loginctl" in capsys.readouterr().err


@pytest.mark.parametrize("words", ["up", "network create"])
def test_the_flag_needs_a_service(command, words):
    refused(command(*words.split(), "--linger"), "linger", "add --service")
