"""Chat templates, tools, reasoning and schemas on llama.cpp's server, with a scripted model in the real sandbox."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import pytest

from cyxnode.extensions.serving.backends.llama_cpp.options import Variant
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.inference import Image, InferTask, Tool, Turn, merge_calls
from cyxnode.protocol.token_ids import write_token_ids
from support.models.byte_gguf import EOS, byte_model, respond, serving, tokens_of
from support.models.inference_models import ask
from support.serving.chat_template_comparison import TOOL, compare_templates, read_template, reads

pytestmark = pytest.mark.slow
SCHEMA = json.dumps(
    {"properties": {"a": {"type": "integer", "minimum": 100, "maximum": 999, "multipleOf": 37}}, "required": ["a"]}
)
VALID = [{"a": number} for number in range(111, 1_000, 37)]
CALL = '<tool_call>\n{"name": "tide", "arguments": {"port": "Brest"}}\n</tool_call>'


async def test_prompts_equal_those_of_transformers_and_calls_are_parsed(tmp_path: Path) -> None:
    comparison = await compare_templates(tmp_path)
    assert (len(comparison.prompts), len(comparison.calls)) == (51, 9)
    assert [name for name, is_parsed in comparison.calls.items() if not is_parsed] == []
    assert [name for name, is_equal in comparison.prompts.items() if not is_equal] == ["mistral_medium_3_5: result"]


async def test_a_model_without_a_template_reads_the_texts_alone(tmp_path: Path) -> None:
    task = ask("Why?", system="Boats. " * 400)
    async with serving(byte_model(tmp_path)) as model:
        assert await reads(model, task, f"{task.system}\n\nWhy?")
        assert not await reads(model, task, f"C{task.system[1:]}\n\nWhy?"), "the comparison must see a single byte"


async def test_the_template_for_tools_is_used_only_with_tools(tmp_path: Path) -> None:
    templates = {"default": "Q: {{ messages[-1].content }}\n\n", "tool_use": read_template("qwen2_5")}
    files = byte_model(tmp_path, [{"name": name, "template": text} for name, text in templates.items()])
    async with serving(files) as model:
        assert await reads(model, ask("Hi"), "Q: Hi\n")
        assert model.placement.tools
        assert (await respond(model, ask("Hi", tools=(TOOL,), num_predict=99), CALL + EOS)).calls[0].name == "tide"


async def test_an_override_brings_its_own_template_and_stop_token(tmp_path: Path) -> None:
    template = "{% if messages[-1].content == 'bad' %}{{ raise_exception('Be nice.') }}{% endif %}"
    template += "{{ strftime_now('%A %-d %B %Y') }}: {{ messages[-1].content }}"
    async with serving(byte_model(tmp_path, "own"), template=template) as model:
        with pytest.raises(LocalError, match="Be nice"):
            await respond(model, ask("bad"))
        assert await reads(model, ask("Hi", date="2024-02-03"), "Saturday 3 February 2024: Hi")
        response = await respond(model, ask("Hi"), "ab#cd", variant=Variant(stop_tokens=tokens_of("#")))
        assert (response.text, response.stop_reason) == ("ab", "end")


async def test_a_strict_template_without_tools_takes_any_dialogue_and_tools_as_text(tmp_path: Path) -> None:
    async with serving(byte_model(tmp_path, read_template("gemma3"))) as model:
        prompt = "<s><start_of_turn>user\nA\n\nB<end_of_turn>\n<start_of_turn>model\n"
        assert await reads(model, ask("B", turns=(Turn("user", "A"),)), prompt)

        response = await respond(model, ask("Tide?", tools=(TOOL,), num_predict=999), CALL + "And then")
        assert json.loads(response.calls[0].arguments) == {"port": "Brest"}
        assert (response.text, response.tokens) == ("", tokens_of(f"{CALL}A{EOS}"))

        task = ask("Count.", tools=(Tool("count", "", SCHEMA),), tool_choice="required", num_predict=999)
        response = await respond(model, task)
        assert json.loads(response.calls[0].arguments) in VALID
        async with model.session(task) as session:
            assert (await session.check(response)).ok
            assert not (await session.check(replace(response, calls=()))).ok


@pytest.mark.parametrize(
    ("template", "script"),
    [
        ("qwen3", "<think>\nHm.\n</think>\n\n"),
        ("qwen3_5_think", "Hm.\n</think>\n\n"),
        ("gemma4", "<|channel>thought\nHm.<channel|>"),
        ("mistral_medium_3_5", "[THINK]Hm.[/THINK]"),
        ("gptoss", "<|channel|>analysis<|message|>Hm.<|end|><|start|>assistant<|channel|>final<|message|>"),
    ],
)
async def test_a_schema_applies_after_reasoning_and_after_a_prefill(tmp_path: Path, template: str, script: str) -> None:
    async with serving(byte_model(tmp_path, read_template(template))) as model:
        response = await respond(model, ask("Count.", form=SCHEMA, thinking=True, num_predict=300), script + "No.")
        assert response.reasoning.strip() == "Hm."
        assert json.loads(response.text) in VALID
        response = await respond(model, ask("Count.", form=SCHEMA, begun='{"a": 7', num_predict=300))
        assert json.loads('{"a": 7' + response.text) in VALID
        assert (await respond(model, ask("Count.", begun="One,"), f" two{EOS}")).text == " two"
        assert (await respond(model, ask("Count.", thinking=False), f"One{EOS}")).text == "One"


async def test_output_that_breaks_the_chat_format_is_delivered_as_text(tmp_path: Path) -> None:
    async with serving(byte_model(tmp_path, read_template("gptoss"))) as model:
        assert (await respond(model, ask("Hi"), f"No channel.{EOS}")).text == "No channel."
        response = await respond(model, ask("Hi"))
        async with model.session(ask("Hi")) as session:
            assert (await session.check(response)).ok


async def test_a_schema_holds_with_a_sentencepiece_tokenizer(tmp_path: Path) -> None:
    async with serving(byte_model(tmp_path, read_template("mistral"), space_prefix=True)) as model:
        for seed in range(12):
            task = ask("Count.", form=SCHEMA, num_predict=300, temperature_micro=1_000_000, seed=seed)
            assert json.loads((await respond(model, task)).text) in VALID


async def test_bad_input_is_refused_and_leaves_the_process_running(tmp_path: Path) -> None:
    image = Turn("user", "This.", images=(Image("image/png", b"\x89PNG\r\n\x1a\n"),))
    bad_tool = Tool("tide", "", '{"type":"object","properties":{"a":{"$ref":"#/nowhere"}}}')
    async with serving(byte_model(tmp_path, read_template("qwen3"), context=1_000)) as model:
        connection = model._connection
        for field, task in [
            ("task.form.uniqueItems", ask("Hi", form='{"type":"array","uniqueItems":true}')),
            ("task.begun", ask("Hi", form=SCHEMA, begun="Well")),
            ("task.prompts[0]", ask("a" * 1_000, plain=True)),
            ("task.turns", ask("Hi", turns=(image,))),
            ("task.dimensions", ask("Hi", dimensions=8)),
        ]:
            with pytest.raises(LocalError) as caught:
                await respond(model, task)
            assert caught.value.field.startswith(field)
        chunks = []
        with pytest.raises(LocalError, match=r"prompts\[20\]: has 1018 tokens"):
            await respond(model, InferTask(prompts=("Hi",) * 20 + ("a" * 999,)), chunks=chunks)
        assert all(chunk.prompt_index for chunk in chunks), "a trial accepts a job at the first prompt's first chunk"
        response = await respond(model, ask("a" * 997, plain=True))
        assert (response.generated_tokens, response.stop_reason) == (3, "context")
        response = await respond(model, ask("Hi", form=SCHEMA, thinking=False, num_predict=999), "{" + " " * 200)
        assert " " * 100 not in response.text

        for length in range(1, len(tokens_of(CALL)), 7):
            response = await respond(model, ask("Hi", tools=(TOOL,), num_predict=length), CALL)
            assert (response.generated_tokens, response.stop_reason) == (length, "length")
        assert (await respond(model, ask("Hi", tools=(bad_tool,), num_predict=99), CALL + EOS)).calls
        chunks = []
        task = ask("Hi", tools=(Tool("f", "", SCHEMA),), num_predict=99, logprobs=2)
        response = await respond(model, task, '<tool_call>\n{"name": "', chunks)
        assert merge_calls(call for chunk in chunks for call in chunk.calls) == response.calls != ()
        assert all(len(chunk.logprobs) == len(chunk.tokens) for chunk in chunks)
        assert connection.alive


async def test_an_effort_and_token_ids_reach_the_model(tmp_path: Path) -> None:
    template = "Effort: {{ reasoning_effort | default('usual') }}." + read_template("qwen3")
    async with serving(byte_model(tmp_path, template)) as model:
        dialogue = "<|im_start|>user\nHi<|im_end|>\n<|im_start|>assistant\n"
        assert await reads(model, ask("Hi", thinking=True, effort="high"), f"Effort: high.{dialogue}")
        assert await reads(model, ask("Hi"), f"Effort: usual.{dialogue}")
        assert (await respond(model, ask("Hi", thinking=True, effort="low", begun="We", num_predict=2))).tokens
        for prompt, problem in (("1 9999999999", "has token id 9999999999"), ("1 -1", "not a list of token ids")):
            with pytest.raises(LocalError, match=problem):
                await respond(model, ask(prompt, plain=True, tokenized=True))
        task = ask(write_token_ids(tokens_of("Boats")), plain=True, tokenized=True, num_predict=4)
        assert await reads(model, task, "Boats")
        claim = await respond(model, task)
        async with model.session(task) as session:
            assert (await session.check(claim)).ok
        for cached_tokens in (0, 4):
            await respond(model, ask("Boats", plain=True, num_predict=1, salt="mine"), chunks=(chunks := []))
            assert chunks[-1].cached_tokens == cached_tokens
