"""The real Ollama prompts an exported model as transformers does, and parses thoughts and calls out of its answers."""

import json
import warnings
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path

import httpx
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

import cyxnode
from cyxnode.client.requester.adapter import write_adapter_config
from cyxnode.prepare.readers.chat_forms import REASONING_KEYS, ChatTranscript
from cyxnode.prepare.readers.chat_template import ChatEncoder
from cyxnode.prepare.readers.prompting import Prompting
from support.harness.patience import HANG_S
from support.models.chat_tokenizers import assistant, tokenizer_of, tokenizer_with, user
from support.models.random_adapters import save_adapter
from support.models.tiny_model import save_tiny_model
from support.models.unusual_templates import OWN_TEMPLATES
from support.programs.ollama_server import ollama_server, run_ollama

pytest.importorskip("transformers", reason="needs the extra finetune")
pytest.importorskip("gguf", reason="needs the extra llama")
import transformers

from cyxnode.extensions.serving.export.ollama import layout
from cyxnode.extensions.serving.export.ollama.modelfile import modelfile_for
from cyxnode.extensions.serving.export.templates import Template
from cyxnode.extensions.serving.gguf.writing import write_gguf

TRL = find_spec("trl")
TRL_TEMPLATES = (
    {path.stem: path for path in sorted(Path(TRL.origin).parent.glob("chat_templates/*.jinja"))} if TRL else {}
)
EXACT_FAMILIES = ["qwen2_5", "qwen3", "qwen3_5_think", "llama3_1", "gemma3", "smollm2"]
# These templates drop a message whose content is a string.
VISION_FAMILIES = ["idefics2", "idefics3", "llava_next", "smolvlm"]
OTHER_FAMILIES = [
    name for name in TRL_TEMPLATES if name not in EXACT_FAMILIES + VISION_FAMILIES and not name.endswith("_training")
]


def tool(name, properties, required):
    parameters = {"type": "object", "properties": properties, "required": required}
    return {"type": "function", "function": {"name": name, "description": 'Is "a" < b & é?', "parameters": parameters}}


# Ollama would reorder this tool and drop two of its keys.
TRAINED_TOOL = tool(
    "tide",
    {
        "port": {"description": "Where", "type": "string", "default": "Brest"},
        "days": {"type": "array", "items": {"type": "number", "minimum": 1.0}, "maxItems": 3},
        "exact": {"anyOf": [{"type": "boolean"}, {"type": "null"}]},
    },
    ["days"],
)
NEW_TOOL = tool(
    "wind",
    {
        "unit": {"type": "string", "enum": ["kn", "m/s"], "description": "One\nof two"},
        "area": {"type": "object", "properties": {"y": {"type": ["number", "null"]}, "x": {"type": "number"}}},
        "hours": {"type": "array", "items": {"type": "integer", "description": "An hour"}},
    },
    ["unit"],
)
PROMPTING = Prompting(thinks=True, answers_directly=True, calls_tools=True, tools=(TRAINED_TOOL,))
PIECES = st.lists(st.sampled_from([*' \n\t\xa0\u3000"\\<&é🦆\u200d', "{{ .Prompt }}", "tide"]), max_size=3).map("".join)
TEXTS = st.tuples(PIECES, PIECES).map("a".join)
VALUES = TEXTS | st.sampled_from(
    [True, False, None, 0, -12345678, 2.5, "", [], [1, None, "<é>"], {"a": {}, "b": [True]}]
)


@st.composite
def conversations(draw, notes, has_calls):
    """Draw messages and tools of every kind that the export's notes do not exclude."""

    def wants(kind="\0"):
        return kind not in notes and draw(st.booleans())

    def reasoning():
        return dict.fromkeys(REASONING_KEYS, draw(TEXTS)) if wants(layout.THOUGHTS) else {}

    tools = [] if "refuse tools" in notes or "trained tools" not in notes else [TRAINED_TOOL, NEW_TOOL]
    tools = draw(st.permutations(tools))[draw(st.integers(0, 2)) :]
    messages = [{"role": "system", "content": draw(TEXTS)}] if wants() else []
    if wants(layout.GREETING) and wants():
        messages.append(assistant(draw(TEXTS)))
    for remaining_rounds in reversed(range(draw(st.integers(1, 3)))):
        messages.append(user(draw(TEXTS)))
        for _ in range(draw(st.integers(0, 2)) if tools and has_calls else 0):
            if layout.REPEATED_CALLS in notes and any("tool_calls" in message for message in messages):
                break
            calls = []
            for index in range(1 + wants(layout.PARALLEL_CALLS)):
                function = draw(st.sampled_from(tools))["function"]
                arguments = {name: draw(VALUES) for name in function["parameters"]["properties"] if wants()}
                call = {"name": function["name"], "arguments": arguments}
                calls.append({"id": f"call{len(messages):04}{index}", "type": "function", "function": call})
            content = draw(TEXTS) if wants(layout.TEXT_WITH_CALLS) else ""
            messages.append(
                assistant(content, tool_calls=calls, **{} if layout.TEXT_WITH_CALLS in notes else reasoning())
            )
            for call in calls:
                names = dict.fromkeys(("name", "tool_name"), call["function"]["name"])
                messages.append({"role": "tool", "content": draw(TEXTS), "tool_call_id": call["id"], **names})
        if remaining_rounds and not (messages[-1]["role"] == "tool" and wants(layout.INTERRUPTED_CALLS)):
            messages.append(assistant(draw(TEXTS), **reasoning()))
            if wants(layout.LATER_SYSTEM) and wants():
                messages.append({"role": "system", "content": draw(TEXTS)})
    return messages, tools


@dataclass
class Ollama:
    home: Path
    client: httpx.Client

    def create(self, tokenizer, prompting=PROMPTING, gguf_name="a model #1.gguf"):
        """Create the model `tiny` from a generated Modelfile, and return the export's notes."""
        text, notes = modelfile_for(gguf_name, tokenizer, [], prompting)
        assert text is not None, notes
        (self.home / "Modelfile").write_text(text, encoding="utf-8")
        run_ollama(self.home, str(self.client.base_url), "create", "tiny", "-f", str(self.home / "Modelfile"))
        return " ".join(notes)

    def post(self, route, **request):
        options = {"num_thread": 1, "temperature": 0, "num_predict": 1}
        response = self.client.post(route, json={"model": "tiny", "stream": False, "options": options} | request)
        assert response.is_success, response.text
        return response.json()

    def prompt(self, messages, **request):
        response = self.post("/api/chat", messages=messages, truncate=False, _debug_render_only=True, **request)
        return response["_debug_info"]["rendered_template"]


@pytest.fixture(scope="module")
def ollama(tmp_path_factory):
    home = tmp_path_factory.mktemp("ollama")
    write_gguf(save_tiny_model(home / "tiny"), home / "a model #1.gguf", "F32")
    with ollama_server(home) as url, httpx.Client(base_url=url, trust_env=False, timeout=HANG_S) as client:
        yield Ollama(home, client)


def template_named(name):
    if name in OWN_TEMPLATES:
        return OWN_TEMPLATES[name]
    if TRL is None:
        pytest.skip("needs the extra references")
    # The date is fixed, since midnight may pass during a test.
    return "{% macro strftime_now(_) %}2026-01-02{% endmacro %}" + TRL_TEMPLATES[name].read_text(encoding="utf-8")


def training_text(tokenizer, messages, tools, think, prompted=True):
    transcript, _ = ChatEncoder(tokenizer).adapt_calls(ChatTranscript(messages, [], tools, {}, False))
    variables = {"tools": tools or None, "enable_thinking": think, "thinking": think}
    return tokenizer.apply_chat_template(
        transcript.messages, tokenize=False, add_generation_prompt=prompted, **variables
    )


@pytest.mark.long
@pytest.mark.parametrize(
    "name", [*EXACT_FAMILIES, *OWN_TEMPLATES, *(pytest.param(name, marks=pytest.mark.soak) for name in OTHER_FAMILIES)]
)
def test_ollama_writes_the_prompt_of_training(ollama, name):
    from jinja2 import TemplateError

    tokenizer = tokenizer_with(template_named(name))
    notes = ollama.create(tokenizer)
    if name in EXACT_FAMILIES:
        assert not any(word in notes for word in ("refuse", "differs", "cannot parse"))
    can_think = "thinking" in ollama.post("/api/show")["capabilities"]
    bos = Template(tokenizer).bos
    compared_prompts = set()

    @settings(max_examples=40, derandomize=True, database=None, phases=[Phase.generate])
    @given(
        conversations(notes, "tool_calls" in tokenizer.chat_template), st.booleans() if can_think else st.just(False)
    )
    def check(conversation, think):
        messages, tools = conversation
        try:
            expected = training_text(tokenizer, messages, tools, think)
        except TemplateError:  # Such a conversation cannot be trained.
            return
        assert bos + ollama.prompt(messages, tools=tools, think=think) == expected
        compared_prompts.add(expected)

    check()
    assert len(compared_prompts) > 3


def write_parrot(path, template, answer):
    """Write a model whose first token is always the whole of `answer`, and return its tokenizer."""
    folder = save_tiny_model(path.with_suffix(""))
    tokenizer = transformers.AutoTokenizer.from_pretrained(folder, bos_token="<s>")
    tokenizer.chat_template = template
    tokenizer.add_tokens([*tokenizer_with(template).get_added_vocab(), answer])
    tokenizer.save_pretrained(folder)
    config = transformers.AutoConfig.from_pretrained(folder, vocab_size=len(tokenizer), max_position_embeddings=4096)
    model = transformers.AutoModelForCausalLM.from_config(config).requires_grad_(False)
    model.get_input_embeddings().weight.fill_(1)
    model.lm_head.weight[tokenizer.convert_tokens_to_ids(answer)] = 1
    model.save_pretrained(folder)
    write_gguf(folder, path, "F32", Template(tokenizer).chat_tokens())
    return tokenizer


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "thought"),
    [
        ("qwen2_5", ""),
        ("qwen3", "Hm."),
        ("qwen3", ""),
        ("qwen3_5_think", "Hm."),
        ("qwen3_5_think", ""),
        ("llama3_1", ""),
        ("mistral_medium_3_5", ""),
    ],
)
def test_ollama_parses_a_trained_answer(ollama, name, thought):
    template = template_named(name)
    function = {"name": "tide", "arguments": {"port": "Le Havre", "days": [1, 2]}}
    call = {"id": "call00001", "type": "function", "function": function}
    messages = [user("Tide?"), assistant("", tool_calls=[call], reasoning_content=thought)]
    prompt = training_text(tokenizer_with(template), messages[:1], [TRAINED_TOOL], bool(thought))
    text = training_text(tokenizer_with(template), messages, [TRAINED_TOOL], bool(thought), prompted=False)
    assert text.startswith(prompt)
    answer = text[len(prompt) : text.rindex("<")]  # up to the stop token
    path = ollama.home / f"{name}-{len(thought)}.gguf"
    tokenizer = write_parrot(path, template, answer)
    arguments = {} if thought else {"enable_thinking": False}
    ollama.create(
        tokenizer, Prompting(thinks=bool(thought), template_arguments=arguments, tools=(TRAINED_TOOL,)), path.name
    )

    response = ollama.post("/api/chat", messages=messages[:1], tools=[TRAINED_TOOL])
    message = response["message"]
    assert (message["content"], message.get("thinking", "").strip()) == ("", thought)
    assert [call["function"] for call in message["tool_calls"]] == [function | {"index": 0}]
    assert response["prompt_eval_count"] == len(tokenizer.tokenize(prompt))
    plain_prompt = training_text(tokenizer, messages[:1], [], bool(thought)).removeprefix("<s>")
    tokens = tokenizer.encode(plain_prompt, add_special_tokens=False)
    assert ollama.post("/api/generate", prompt="Tide?")["context"][: len(tokens)] == tokens


@pytest.mark.long
@pytest.mark.parametrize("name", ["qwen3", "qwen3_5_think"])
def test_a_model_that_was_trained_without_reasoning_is_never_asked_to_think(ollama, name):
    prompting = Prompting(answers_directly=True, template_arguments={"enable_thinking": False})
    assert "no trained answer has reasoning" in ollama.create(tokenizer_of(name), prompting)
    prompt = "<|im_start|>user\nTide?<|im_end|>\n<|im_start|>assistant\n<think>\n\n</think>\n\n"
    for think in (None, False, True):
        assert ollama.prompt([user("Tide?")], think=think) == prompt
    assert ollama.prompt([user("Tide?"), assistant("Hi")]) == prompt + "Hi"
    assert (
        ollama.post("/api/generate", prompt="Tide?", _debug_render_only=True)["_debug_info"]["rendered_template"]
        == prompt
    )


@pytest.mark.long
def test_thoughts_and_results_work_with_a_template_that_knows_neither(ollama):
    path = ollama.home / "inline.gguf"
    tokenizer = write_parrot(path, template_named("smollm2"), "<think>Hm.</think>High.")
    ollama.create(tokenizer, Prompting(thinks=True), path.name)
    messages = [user("Tide?"), assistant("tide()"), {"role": "tool", "content": "7 m"}]
    assert ollama.prompt(messages) == training_text(tokenizer, messages, [], True)
    assert ollama.post("/api/chat", messages=messages)["message"] == assistant("High.", thinking="Hm.")


@pytest.mark.long
def test_what_finetune_records_reaches_ollama(ollama, tmp_path):
    from cyxnode.prepare.finetuning.lora import FinetuneSpec, lora_job

    tokenizer = write_parrot(tmp_path / "base.gguf", template_named("qwen3_5_think"), "High.")
    save_adapter(transformers.AutoModelForCausalLM.from_pretrained(tmp_path / "base"), tmp_path / "adapter")
    records = [{"messages": [user("Tide?"), assistant("High.")], "tools": [TRAINED_TOOL]}]
    with warnings.catch_warnings(action="ignore"):
        *_, config = lora_job(tmp_path / "base", records, FinetuneSpec(rank=2, max_length=4096), {})
    write_adapter_config(config, tmp_path / "adapter")
    exported = cyxnode.export(tmp_path / "adapter", tmp_path / "a.gguf", format="gguf")
    run_ollama(ollama.home, str(ollama.client.base_url), "create", "tiny", "-f", str(exported.modelfile))
    request = {"messages": [user("Tide?")], "tools": [TRAINED_TOOL]}
    assert ollama.prompt(**request) == training_text(tokenizer, **request, think=False)
    assert ollama.post("/api/chat", **request)["message"] == assistant("High.")


@pytest.mark.long
def test_a_tool_that_has_changed_since_training_is_written_as_requested(ollama):
    ollama.create(tokenizer_of("qwen2_5"))
    changed_tool = tool("tide", {"days": {"type": "integer"}}, ["days"])
    assert json.dumps(changed_tool, ensure_ascii=False) in ollama.prompt([user("Tide?")], tools=[changed_tool])


@pytest.mark.parametrize(
    ("name", "note"),
    [
        ("gptoss", "will refuse tools"),
        ("gptoss", "cannot separate this model's reasoning"),
        ("glm4moe", "cannot parse this model's tool calls"),
        ("deepseek_r1_distill", "think=false does not change"),
        ("qwen2_5", "reorders the keys of tools"),
    ],
)
def test_export_says_what_ollama_cannot_reproduce(name, note):
    assert note in " ".join(modelfile_for("a.gguf", tokenizer_of(name), [])[1])


def test_a_model_of_plain_text_gets_its_prompt_unchanged():
    text, _ = modelfile_for("a.gguf", tokenizer_with(None), ["</s>"], Prompting(uses_template=False))
    assert text == 'FROM "./a.gguf"\nTEMPLATE """{{ .Prompt }}"""\nPARAMETER stop "</s>"\n'


@pytest.mark.parametrize("model_type", ["gemma4", "gemma4_unified_text", "nemotron_h", "gemma3", "qwen3"])
def test_a_note_says_where_ollama_imposes_its_own_template(model_type):
    _, notes = modelfile_for("m.gguf", tokenizer_of("qwen2_5"), (), None, model_type)
    assert any("ignores the TEMPLATE" in note for note in notes) == (model_type not in ("gemma3", "qwen3"))
