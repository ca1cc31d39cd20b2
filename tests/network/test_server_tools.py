"""Tools and reasoning through the real Ollama and llama.cpp's real server, with models that recite a call."""

import json
import subprocess
import sys
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace

from cyxnode.extensions.serving.models.kinds.server import ServerSource, draft_server
from cyxnode.extensions.serving.models.record import write_record
from cyxnode.extensions.serving.models.registry import open_registry
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.inference import ToolCall, Turn, merge_calls
from support.models.inference_models import Heard
from support.models.reciting_model import write_reciting_model
from support.programs.ollama_server import ollama_server, run_ollama
from support.serving.tool_tasks import AFTER_CALL, QUESTION, image_task

pytestmark = pytest.mark.long
TEMPLATES = Path(__file__).parents[1] / "support" / "models" / "chat_templates"
JSON_CALL = ('{"name": "tide", ', '"arguments": {"port": ', '"Brest"}}')
TEXT_CALL = ("<tool_call>\n", *JSON_CALL, "\n</tool_call>")
# Only the server can parse these two forms, so a call proves that it was given the tools.
XML_CALL = (
    "<tool_call>\n",
    "<function=tide>\n",
    "<parameter=port>\nBr",
    "est\n</parameter>\n",
    "</function>\n</tool_call>",
)
BRACKET_CALL = ("[CALL]", *JSON_CALL)
GO_TEMPLATE = (
    "{{ range .Tools }}{{ . }}{{ end }}{{ range .Messages }}{{ .Role }}: "
    "{{ if .Thinking }}<think>{{ .Thinking }}</think>{{ end }}{{ .Content }}{{ if .ToolCalls }}[CALL]"
    '{{ range .ToolCalls }}{"name": "{{ .Function.Name }}", "arguments": {{ .Function.Arguments }}}{{ end }}{{ end }}'
    "\n{{ end }}assistant:"
)
LLAMA_SERVER = """
import sys, xllamacpp
parameters = xllamacpp.CommonParams()
parameters.model.path = sys.argv[1]
parameters.n_ctx = 4096
parameters.n_parallel = parameters.cpuparams.n_threads = parameters.cpuparams_batch.n_threads = 1
server = xllamacpp.Server(parameters)
print(server.listening_address, flush=True)
sys.stdin.read()
"""


@contextmanager
def llama_server(folder, pieces, template):
    model = write_reciting_model(folder / "model.gguf", pieces, (TEMPLATES / f"{template}.jinja").read_text())
    command = [sys.executable, "-c", LLAMA_SERVER, str(model)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield next(line.strip() for line in process.stdout if line.startswith("http"))
        finally:
            process.kill()


@contextmanager
def ollama(folder, pieces, template):
    model = write_reciting_model(folder / "model.gguf", pieces, "")
    (folder / "Modelfile").write_text(f'FROM {model}\nPARAMETER num_thread 1\nTEMPLATE """{template}"""\n')
    with ollama_server(folder) as url:
        run_ollama(folder, url, "create", "tiny", "-f", str(folder / "Modelfile"))
        yield url


@asynccontextmanager
async def serving(folder, server, pieces, template):
    with server(folder, pieces, template) as url:
        write_record(folder / "models", (await draft_server("tiny", f"{url}/v1")).record)
        async with open_registry([folder / "models"], {"server": ServerSource()}, budget=1) as registry:
            yield registry


async def assert_calls_tide(registry, task):
    async with registry.session(registry.offers()[0].model, task) as session:
        (response,) = await session.generate(listener := Heard())
    assert [(call.name, json.loads(call.arguments)) for call in response.calls] == [("tide", {"port": "Brest"})], (
        response
    )
    assert merge_calls(delta for event in listener.events for delta in event.calls) == response.calls
    assert (response.text, response.stop_reason) == ("", "end")
    return response


@pytest.mark.parametrize(
    ("server", "pieces", "template"),
    [
        (llama_server, ("Hm.", "\n</think>\n\n", *XML_CALL), "qwen3_5_think"),
        (ollama, ("<think>", "Hm.", "</think>", *BRACKET_CALL), GO_TEMPLATE),
    ],
    ids=["llama-server", "ollama"],
)
async def test_a_server_parses_its_models_own_calls_and_reasoning(tmp_path, server, pieces, template):
    async with serving(tmp_path, server, pieces, template) as registry:
        (offer,) = registry.offers()
        assert offer.thinking and not offer.image_tokens
        first = await assert_calls_tide(registry, QUESTION)
        assert first.reasoning.strip() == "Hm."
        second = await assert_calls_tide(registry, AFTER_CALL)
        assert second.prompt_tokens > first.prompt_tokens + len("tide port Brest At noon.")
        with pytest.raises(LocalError, match="cannot read"):
            await assert_calls_tide(registry, image_task())


@pytest.mark.parametrize(("server", "template"), [(llama_server, "smollm2"), (ollama, "{{ .System }}{{ .Prompt }}")])
async def test_a_template_without_tools_gets_them_as_text(tmp_path, server, template):
    cut_off = Turn("assistant", "", calls=(ToolCall("tide", '{"po'),))
    async with serving(tmp_path, server, TEXT_CALL, template) as registry:
        for task in (QUESTION, AFTER_CALL, replace(QUESTION, turns=(Turn("user", "Hi"), cut_off))):
            assert (await assert_calls_tide(registry, task)).prompt_tokens > 500


async def test_ollama_is_made_to_call_a_required_tool(tmp_path):
    async with serving(tmp_path, ollama, JSON_CALL, GO_TEMPLATE) as registry:
        await assert_calls_tide(registry, replace(QUESTION, tool_choice="required"))


async def test_a_dialogue_that_the_template_rejects_is_the_buyers_fault(tmp_path):
    async with serving(tmp_path, llama_server, TEXT_CALL, "qwen3_5_think") as registry:
        with pytest.raises(LocalError, match="System message must be at the beginning"):
            await assert_calls_tide(
                registry, replace(QUESTION, turns=(Turn("user", "Hi"), Turn("system", "Be brief.")))
            )
