"""`cyxnode models` and `cyxnode market models`: adding and showing models, and what the market shows."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from cyxnode.cli.market import (
    NO_NODES_HINT,
    group_offers,
    model_lines,
    node_json,
    node_lines,
)
from cyxnode.executor.data.tensors import write_tensors
from cyxnode.extensions.serving.models.record import read_registry, write_record
from cyxnode.protocol.messages.presence import Capability, ModelOffer
from cyxnode.protocol.units import NodeId, base58
from support.harness.command_line import Command, refused
from support.serving.model_registries import gguf_record

EXAMPLES = Path(__file__).parents[6] / "examples"
PRICES = ("--price", "0.002")


@pytest.fixture
def torch_files(tmp_path: Path) -> tuple[str, str]:
    """Return the paths of a real job file and of an empty weights file."""
    (tmp_path / "w.safetensors").write_bytes(write_tensors({}))
    return str(EXAMPLES / "tiny_lm.py"), str(tmp_path / "w.safetensors")


# the registry


def test_a_model_is_added_listed_and_removed(command: Command, home: Path, torch_files: tuple[str, str]) -> None:
    assert "cyxnode models add" in command("models", "list").out
    added = command("models", "add", "tiny-lm", "--torch", *torch_files, *PRICES, "--skip-test", "--json")
    facts = json.loads(added.out)
    assert (facts["name"], facts["kind"], facts["context_length"]) == ("tiny-lm", "torch", 64)
    assert facts["price_micro_cyx"] == 2_000
    Path(torch_files[1]).unlink()
    listed = json.loads(command("models", "list", "--json").out)
    assert listed.pop("runs_on") == "the jobs' device"
    assert listed == {key: value for key, value in facts.items() if key != "said"} | {"missing": ""}
    assert facts["model"] in command("models", "show", "tiny-lm").out
    changed = command("models", "price", facts["model"][:8], "1.5", "--json")
    assert json.loads(changed.out)["price_micro_cyx"] == 1_500_000
    heading, line = command("models", "list").out.splitlines()
    assert heading.split()[:3] == ["name", "id", "kind"]
    assert line.split()[:6] == ["tiny-lm", facts["model"][:16], "torch", "float32", "64", "1.500000"]
    assert command("models", "remove", "tiny-lm").out == "removed tiny-lm\n"
    assert list((home / "models").iterdir()) == []


def test_an_identity_has_its_own_prices(command: Command, home: Path, torch_files: tuple[str, str]) -> None:
    for place, price in (((), "1"), (("--name", "alice"), "2")):
        arguments = ("--torch", *torch_files, "--price", price, "--skip-test")
        assert command("models", "add", "tiny-lm", *arguments, *place).code == 0
    for place, price in (((), 1), (("--name", "alice"), 2), (("--name", "bob"), 1)):
        facts = json.loads(command("models", "list", *place, "--json").out)
        assert facts["price_micro_cyx"] == price * 1_000_000
    assert command("models", "remove", "tiny-lm", "--name", "alice").code == 0
    assert json.loads(command("models", "list", "--name", "alice", "--json").out)["price_micro_cyx"] == 1_000_000


@pytest.mark.parametrize(
    ("arguments", "field", "text"),
    [
        (("x", *PRICES), "model", "--from, --torch and --ollama"),
        (("x", *PRICES, "--from", "a", "--ollama", "b", "c"), "model", "give one"),
        (("x", "--from", "a", "--price", "1e3"), "price", "at most six"),
        (("x", *PRICES, "--from", "/none.gguf"), "from", "/none.gguf does not exist"),
        (("x", *PRICES, "--from", "http://[::x/v1"), "from", "is not a URL"),
        (("x", *PRICES, "--from", str(EXAMPLES / "digits.py")), "gguf", "does not begin with GGUF"),
        (("x", *PRICES, "--torch", "/none", "/none"), "job", "does not exist"),
        (("x", *PRICES, "--torch", str(EXAMPLES / "tiny_lm.py"), "/none"), "weights", "No such file"),
        (("x", *PRICES, "--torch", str(EXAMPLES / "tiny_lm.py"), __file__), "weights", "has a header of"),
        (("x", *PRICES, "--torch", "a", "b", "--context", "64"), "context", "leave it out"),
        (("x", *PRICES, "--ollama", "localhost", "tiny"), "ollama", "http://"),
        (("x", *PRICES, "--from", "a", "--name", "../x"), "name", "folder"),
    ],
)
def test_invalid_add_options_are_refused_by_field(
    command: Command, home: Path, arguments: tuple[str, ...], field: str, text: str
) -> None:
    refused(command("models", "add", *arguments), field, text)
    assert not (home / "models").exists()


def test_an_image_model_and_an_invalid_name_are_refused(
    command: Command, tmp_path: Path, torch_files: tuple[str, str]
) -> None:
    (tmp_path / "none.safetensors").write_bytes(write_tensors({}))
    pictures = str(EXAMPLES / "digits.py"), str(tmp_path / "none.safetensors")
    refused(command("models", "add", "x", *PRICES, "--torch", *pictures), "model.program", "one row of tokens")
    refused(
        command("models", "add", "no name", *PRICES, "--torch", *torch_files, "--skip-test"), "model.name", "letters"
    )


def test_a_duplicate_name_is_refused(command: Command, torch_files: tuple[str, str]) -> None:
    arguments = ("models", "add", "tiny-lm", "--torch", *torch_files, *PRICES, "--skip-test")
    assert command(*arguments).code == 0
    refused(command(*arguments), "model", "cyxnode models price")


def test_other_commands_name_what_is_wrong(command: Command, home: Path) -> None:
    for verb in ("show", "remove"):
        refused(command("models", verb, "nobody"), "model", "no models are registered")
    refused(command("models", "price", "nobody", "1"), "model", "is not in the local model registry")
    write_record(home / "models", gguf_record("a"))
    refused(command("models", "price", "b", "1"), "model", "the registered models are a")
    refused(command("models", "price", "a", "--", "-1"), "price")


def test_broken_records_and_missing_files_are_shown(command: Command, home: Path) -> None:
    write_record(home / "models", gguf_record("a", path="/none\x1b[2J.gguf"))
    (home / "models" / "junk.json").write_text("{}")
    out = command("models", "list").out
    assert "junk.json: Object missing required field" in out
    assert "is missing" in out
    assert "\x1b" not in out
    lines = [json.loads(line) for line in command("models", "list", "--json").out.splitlines()]
    assert [sorted(line)[:1] for line in lines] == [["context_length"], ["fault"]]
    assert len(read_registry([home / "models"])[1]) == 1


def test_a_models_memory_of_zero_is_refused(command: Command) -> None:
    result = command("run", "--models-memory", "0")
    assert "models_memory" in result.err
    assert result.code == 2


# the market


def offer(name: str = "tiny", model: int = 1, backend: int = 1, **changes: Any) -> ModelOffer:
    fields: dict[str, Any] = {
        "name": name,
        "kind": "torch",
        "model": bytes([model]) * 32,
        "backend": bytes([backend]) * 32,
        "quantisation": "float32",
        "context_length": 64,
        "price": 2_000,
        "tokens_per_s_micro": 0,
        "warm": False,
    }
    return ModelOffer(**(fields | changes))


def capability(*models: ModelOffer) -> Capability:
    return Capability(
        sequence=1,
        sent_at_ms=1,
        execution_class=bytes(32),
        device="cpu",
        memory_mb=1,
        sandbox="none",
        rate_micro_per_s=1,
        mflop_per_s=1,
        region="",
        version="1",
        addresses=(),
        models=models,
    )


def test_offers_of_one_model_and_hardware_fingerprint_share_a_row() -> None:
    nodes = [
        capability(offer(warm=True, tokens_per_s_micro=9_000_000), offer("other", 2)),
        capability(offer("renamed", price=700), offer("renamed", price=700)),
        capability(offer(tokens_per_s_micro=12_000_000), offer(backend=2)),
        capability(),
    ]
    other, tiny, elsewhere = [row.to_json() for row in group_offers(nodes)]
    assert (other["name"], other["nodes"], other["tokens_per_s_micro"]) == ("other", 1, (0, 0))
    assert (tiny["name"], tiny["nodes"], tiny["warm"]) == ("tiny", 3, 1)
    assert (tiny["price_micro_cyx"], tiny["tokens_per_s_micro"]) == ((700, 2_000), (9_000_000, 12_000_000))
    assert (elsewhere["model"], elsewhere["backend"]) == ("01" * 32, "02" * 32)
    text = model_lines(nodes)
    assert text[2].split()[:7] == ["tiny", "01" * 8, "torch", "float32", "64", "0.000700–0.002000", "3"]
    assert "4 nodes were found" in text[-1]


def test_nodes_are_listed_with_their_rates() -> None:
    found = [(NodeId(bytes([at]) * 32), capability(*[offer()] * at)) for at in (1, 2)]
    heading, first, second = node_lines(found)
    assert heading.split()[:2] == ["node", "CYX/s"] and len(heading.split()) == 9
    assert first.split()[:2] == [base58(found[0][0]), "0.000001"] and second.split()[-2:] == ["2", "now"]
    assert node_json(*found[1])["models"] == 2
    assert node_lines([]) == [NO_NODES_HINT]


def test_an_empty_market_is_explained() -> None:
    assert model_lines([]) == [
        "no node was found: try again, or use a longer --wait, or give --bootstrap a running node's address"
    ]
    assert model_lines([capability(), capability()]) == ["no node serves a model: 2 nodes were found"]
