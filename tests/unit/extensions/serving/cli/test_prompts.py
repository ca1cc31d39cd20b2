"""Prompts and inference options are validated before anything is sent."""

from __future__ import annotations

import io
import os
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest

from cyxnode.extensions.serving.cli.prompts import make_task, parse_temperature, read_prompts
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.limits.compute import PROMPT_MAX_BYTES, PROMPTS_MAX
from support.harness.command_line import Command, Ended, refused


class Stdin(io.TextIOWrapper):
    def __init__(self, data: bytes) -> None:
        super().__init__(io.BytesIO(data), encoding="utf-8")


@pytest.fixture
def ask(command: Command, home: Path, monkeypatch: pytest.MonkeyPatch) -> Command:
    """Return a function that runs `cyxnode submit infer` and asserts that it creates no file."""

    def run(*arguments: str, stdin: bytes = b"hello") -> Ended:
        monkeypatch.setattr(sys, "stdin", Stdin(stdin))
        result = command("submit", "infer", *arguments)
        assert list(home.iterdir()) == []
        return result

    return run


MODEL = ("--model", "tiny-lm")


@pytest.mark.parametrize(
    ("arguments", "field", "text"),
    [
        ((*MODEL, "--prompt", ""), "prompt", "is empty"),
        ((*MODEL, "--prompt", "x" * (PROMPT_MAX_BYTES + 1)), "prompt", f"at most {PROMPT_MAX_BYTES}"),
        ((*MODEL, "--prompt", "a\udcffb"), "prompt", "UTF-8"),
        ((*MODEL, "--prompt", "a", "--system", "x" * (PROMPT_MAX_BYTES + 1)), "system", "at most"),
        ((*MODEL, "--prompt", "a", "--batch", "b.txt"), "prompt", "--prompt or --batch"),
        ((*MODEL, "--batch", "/none.txt"), "batch", "No such file"),
        ((*MODEL, "--prompt", "a", "--temperature", "-0.1"), "temperature", "0 (greedy) to 2"),
        ((*MODEL, "--prompt", "a", "--temperature", "2.1"), "temperature", "0 (greedy) to 2"),
        ((*MODEL, "--prompt", "a", "--temperature", "hot"), "temperature", "not a number"),
        ((*MODEL, "--prompt", "a", "--temperature", "nan"), "temperature", "not a number"),
        ((*MODEL, "--prompt", "a", "--temperature", "0.0000001"), "temperature", "six decimals"),
        ((*MODEL, "--prompt", "a", "--num-predict", "0"), "num_predict", "1048576"),
        ((*MODEL, "--prompt", "a", "--num-predict", "1048577"), "num_predict", "1048576"),
        ((*MODEL, "--prompt", "a", "--top-k", "0"), "top_k", "256"),
        ((*MODEL, "--prompt", "a", "--top-k", "257"), "top_k", "256"),
        ((*MODEL, "--prompt", "a", "--seed", "-1"), "seed", "range"),
        ((*MODEL, "--prompt", "a", "--seed", str(2**53 + 1)), "seed", "range"),
        ((*MODEL, "--prompt", "a", "--budget", "much"), "budget", "2.5"),
        ((*MODEL, "--prompt", "a", "--budget", "0"), "budget", "is zero"),
        (("--model", "what is this", "--prompt", "a"), "model", "market models"),
        (("--model", "", "--prompt", "a"), "model", "letters"),
        (("--model", "m" * 97, "--prompt", "a"), "model", "96 at most"),
        (("--model", "a\x1b[2J", "--prompt", "a"), "model", "letters"),
    ],
)
def test_a_bad_value_is_named_with_its_fix(ask: Command, arguments: tuple[str, ...], field: str, text: str) -> None:
    result = ask(*arguments)
    refused(result, field, text)
    assert len(result.err) < 400


@pytest.mark.parametrize(
    ("data", "text"),
    [(b"", "is empty"), (b"\n\n", "is empty"), (b"a\xffb", "byte 1"), (b"x" * (PROMPT_MAX_BYTES + 9), "more than")],
    ids=lambda value: repr(value[:16]),
)
def test_invalid_standard_input_is_refused(ask: Command, data: bytes, text: str) -> None:
    for arguments in ((), ("--prompt", "-")):
        refused(ask(*MODEL, *arguments, stdin=data), "prompt", text)


@pytest.mark.parametrize(
    ("data", "field", "text"),
    [
        (b"", "batch", "no prompts"),
        (b"\n\n", "batch", "no prompts"),
        (b"a\n\nb\n", "batch line 2", "is empty"),
        (b"?\n" * (PROMPTS_MAX + 1), "batch", f"at most {PROMPTS_MAX}"),
        (b"a\n\xe4\n", "batch", "byte 2"),
        (b"a\n" + b"x" * (PROMPT_MAX_BYTES + 1), "batch line 2", "at most"),
    ],
    ids=lambda value: repr(value[:16]),
)
def test_an_invalid_batch_file_is_refused(ask: Command, tmp_path: Path, data: bytes, field: str, text: str) -> None:
    (tmp_path / "batch.txt").write_bytes(data)
    refused(ask(*MODEL, "--batch", str(tmp_path / "batch.txt")), field, text)


def test_prompts_are_read_as_they_are(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert read_prompts([" a\n"], None) == (" a\n",)
    monkeypatch.setattr(sys, "stdin", Stdin("grüß\nGott\n".encode()))
    assert read_prompts((), None) == ("grüß\nGott",)
    (tmp_path / "batch.txt").write_bytes(b"\xef\xbb\xbfone\r\n two\r\n")
    assert read_prompts((), tmp_path / "batch.txt") == ("one", " two")


def test_a_temperature_is_parsed_as_an_exact_decimal() -> None:
    assert [parse_temperature(text) for text in ("0", "0.7", "2", "0.000001")] == [0, 700_000, 2_000_000, 1]
    task = make_task(("a",), system="s", temperature="0.3", top_k=1, num_predict=2, seed=3)
    assert (task.temperature_micro, task.top_k, task.num_predict, task.seed, task.system) == (300_000, 1, 2, 3, "s")
    with pytest.raises(LocalError, match="temperature"):
        make_task(("a",), system="", temperature="1e999999999", top_k=1, num_predict=2, seed=3)


def test_piped_text_beside_a_prompt_is_never_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    for text in (b"a report\n", b""):
        reading, writing = os.pipe()
        os.write(writing, text)
        os.close(writing)
        with os.fdopen(reading) as stdin:
            monkeypatch.setattr(sys, "stdin", stdin)
            with pytest.raises(LocalError, match=r"piped in too.*--system") if text else nullcontext():
                assert read_prompts(["Summarise:"], None) == ("Summarise:",)


def test_every_prompt_is_sent_or_refused(ask: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    refused(ask(*MODEL, "--prompt", "", "--prompt", "a"), "prompt", "is empty")
    refused(ask(*MODEL, "--prompt", "-", "--prompt", "-"), "prompt", "twice")
    refused(ask(*MODEL, *(PROMPTS_MAX + 1) * ["--prompt", "a"]), "prompt", f"at most {PROMPTS_MAX}")
    monkeypatch.setattr(sys, "stdin", Stdin(b"piped"))
    assert read_prompts(["a", "-", "a"], None) == ("a", "piped", "a")
