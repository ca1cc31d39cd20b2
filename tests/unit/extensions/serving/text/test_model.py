"""Tasks and manifests: bounds hold for a user's values, with field and fix, and for a peer's bytes."""

from __future__ import annotations

from typing import Any

import pytest

from cyxnode.protocol.envelope.codec import decode, encode
from cyxnode.protocol.errors import LocalError, RemoteError
from cyxnode.protocol.inference import Image, InferTask, Tool, ToolCall, Turn, max_prompt_tokens
from cyxnode.protocol.language_model import ModelManifest, check_manifest, check_task
from cyxnode.protocol.limits.compute import PREDICT_MAX, PROMPT_MAX_BYTES, PROMPTS_MAX, TURNS_MAX

TORCH: dict[str, Any] = {
    "name": "tiny",
    "kind": "torch",
    "digest": bytes(32),
    "program_cid": "b" + "a" * 20,
    "weights_cid": "b" + "a" * 20,
    "tokenizer": "bytes",
    "quantisation": "float32",
    "context_length": 64,
}
GGUF = TORCH | {"kind": "gguf", "program_cid": None, "weights_cid": None, "tokenizer": "model", "quantisation": "Q4_1"}


@pytest.mark.parametrize("fields", [TORCH, GGUF, GGUF | {"kind": "ollama", "name": "smollm2:135m"}])
def test_valid_manifests_pass_and_round_trip(fields: dict[str, Any]) -> None:
    manifest = ModelManifest(**fields)
    check_manifest(manifest)
    assert decode(encode(manifest), ModelManifest, max_bytes=1000) == manifest


@pytest.mark.parametrize(
    ("fields", "field"),
    [
        (TORCH | {"name": "two words"}, "model.name"),
        (TORCH | {"name": ""}, "model.name"),
        (TORCH | {"kind": "onnx"}, "model.kind"),
        (TORCH | {"digest": b"short"}, "model.digest"),
        (TORCH | {"program_cid": None}, "model.program_cid"),
        (TORCH | {"weights_cid": None}, "model.weights_cid"),
        (TORCH | {"weights_cid": "Qm"}, "model.weights_cid"),
        (TORCH | {"tokenizer": "model"}, "model.tokenizer"),
        (TORCH | {"quantisation": "Q4_1"}, "model.quantisation"),
        (TORCH | {"context_length": 1}, "model.context_length"),
        (TORCH | {"context_length": True}, "model.context_length"),
        (GGUF | {"program_cid": "b" + "a" * 20}, "model.program_cid"),
        (GGUF | {"tokenizer": "bytes"}, "model.tokenizer"),
    ],
)
def test_bad_manifests_are_refused_with_field_and_fix(fields: dict[str, Any], field: str) -> None:
    with pytest.raises(LocalError) as caught:
        check_manifest(ModelManifest(**fields))
    assert caught.value.field == field
    assert caught.value.fix


@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"prompts": ()}, "task.prompts"),
        ({"prompts": ("a",) * (PROMPTS_MAX + 1)}, "task.prompts"),
        ({"prompts": ("a", 5)}, "task.prompts[1]"),
        ({"prompts": ("a", "")}, "task.prompts[1]"),
        ({"prompts": ("a\ud800",)}, "task.prompts[0]"),
        ({"prompts": ("é" * (PROMPT_MAX_BYTES // 2 + 1),)}, "task.prompts[0]"),
        ({"system": "é" * (PROMPT_MAX_BYTES // 2 + 1)}, "task.system"),
        ({"turns": (Turn("user", "a\ud800"),)}, "task.turns[0].text"),
        ({"turns": (Turn("user", "é" * (PROMPT_MAX_BYTES // 2 + 1)),)}, "task.turns[0].text"),
        ({"turns": (Turn("user", "a" * PROMPT_MAX_BYTES),) * 3}, "task.turns"),
        ({"turns": (Turn("user", ""),) * (TURNS_MAX + 1)}, "task.turns"),
        ({"tool_choice": "required"}, "task.tool_choice"),
        ({"tools": (Tool(""),)}, "task.tools[0].name"),
        ({"tools": (Tool("f" * 300),)}, "task.tools[0].name"),
        ({"tools": (Tool("f", "\ud800"),)}, "task.tools[0].description"),
        ({"tools": (Tool("f", "", "[]"),)}, "task.tools[0].parameters"),
        ({"turns": (Turn("user", "", calls=(ToolCall("f", "{}"),)),)}, "task.turns[0].calls"),
        ({"turns": (Turn("user", "", images=(Image("image/png", b"RIFF....WAVE"),)),)}, "task.turns[0].images[0]"),
        ({"turns": (Turn("user", "", images=(Image("image/gif", b"GIF89a", 1),)),)}, "task.turns[0].images[0].offset"),
        ({"turns": (Turn("user", "", images=(Image("image/gif", b"GIF89a"),)),) * 101}, "task.turns"),
        ({"date": "2026-02-30"}, "task.date"),
        ({"begun": "é" * (PROMPT_MAX_BYTES // 2 + 1)}, "task.begun"),
        ({"plain": True, "system": "Be kind."}, "task.system"),
        ({"temperature_micro": -1}, "task.temperature_micro"),
        ({"temperature_micro": 2_000_001}, "task.temperature_micro"),
        ({"temperature_micro": 0.5}, "task.temperature_micro"),
        ({"top_k": 0}, "task.top_k"),
        ({"top_k": 257}, "task.top_k"),
        ({"num_predict": 0}, "task.num_predict"),
        ({"num_predict": PREDICT_MAX + 1}, "task.num_predict"),
        ({"seed": -1}, "task.seed"),
        ({"seed": 2**53 + 1}, "task.seed"),
    ],
)
def test_bad_tasks_are_refused_with_field_and_fix(fields: dict[str, Any], field: str) -> None:
    with pytest.raises(LocalError) as caught:
        check_task(InferTask(**({"prompts": ("a",)} | fields)))
    assert caught.value.field == field
    assert caught.value.fix


def test_a_dialogue_includes_system_prompt_turns_and_prompt() -> None:
    turns = (Turn("user", "Hello"), Turn("assistant", "Good day"))
    task = InferTask(prompts=("Who?", "Why?"), system="Be kind.", turns=turns)
    assert task.dialogue(1) == (Turn("system", "Be kind."), *turns, Turn("user", "Why?"))
    assert max_prompt_tokens(task) > sum(len(turn.text) for index in (0, 1) for turn in task.dialogue(index))


def test_decoding_a_peers_task_enforces_the_same_bounds() -> None:
    good = InferTask(prompts=("a",), temperature_micro=700_000)
    assert decode(encode(good), InferTask, max_bytes=1000) == good
    with pytest.raises(RemoteError, match="num_predict"):
        decode(encode(InferTask(prompts=("a",), num_predict=PREDICT_MAX + 1)), InferTask, max_bytes=1000)
