"""`POST /api/chat` and `POST /api/generate`. Both stream unless they are told not to, one JSON object a line."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Annotated, Any

import msgspec
from msgspec import Meta
from starlette.requests import Request
from starlette.types import ASGIApp

from ....protocol.errors import CyxError
from ....protocol.inference import InferTask, Odds
from ...routing.market import Market
from ...routing.response_stream import CompletedResponse, InferenceRequest
from ..fields import Body
from ..logprobs import beside, entries, wanted
from ..reply import Answer, ReplyApp, Voice, written
from ..sampling import SamplingFields
from ..tasks import DialogueMessage, checked, form_of, stop_words, task_of, tokens_of, turn_of
from ..thinking import Switch, thinking_of
from ..tools import Tool, tools_of
from .errors import error_body

NEUTRAL: dict[str, tuple[Any, ...]] = {
    "context": ([],),
    "height": (0,),
    "images": ([],),
    "steps": (0,),
    "suffix": ("",),
    "template": ("",),
    "width": (0,),
}
HARMLESS = frozenset({"keep_alive", "shift", "truncate"})
"""How long a model stays loaded is a matter of the nodes; and a dialogue that is too long is refused, never cut."""
_OPTIONS_NEUTRAL: dict[str, tuple[Any, ...]] = {
    "mirostat": (0,),
    "tfs_z": (1,),
    "typical_p": (1,),
}
_OPTIONS_HARMLESS = frozenset(
    [
        "embedding_only",
        "f16_kv",
        "logits_all",
        "low_vram",
        "main_gpu",
        "mirostat_eta",
        "mirostat_tau",
        "num_batch",
        "num_ctx",
        "num_gpu",
        "num_keep",
        "num_thread",
        "numa",
        "penalize_newline",
        "use_mlock",
        "use_mmap",
        "vocab_only",
    ]
)
"""Of the machine that computes, or without effect while the neutral ones are neutral."""


class OllamaTool(msgspec.Struct):
    """A tool, which is always a function."""

    function: Tool


Given = Annotated[dict[str, Any], Meta(extra_json_schema={"$ref": "#/components/schemas/Options"})]
"""What OPTIONS reads."""


class OllamaChatFields(msgspec.Struct, kw_only=True):
    """An Ollama chat request."""

    logprobs: bool = False
    top_logprobs: int | None = None
    model: str
    messages: list[DialogueMessage] = []
    tools: list[OllamaTool] = []
    format: str | dict[str, Any] = ""
    options: Given = {}
    stream: bool = True
    think: Switch = None


class GenerateFields(msgspec.Struct, kw_only=True):
    """An Ollama generate request. With `raw`, no chat template is applied."""

    logprobs: bool = False
    top_logprobs: int | None = None
    model: str
    prompt: str = ""
    system: str = ""
    raw: bool = False
    format: str | dict[str, Any] = ""
    options: Given = {}
    stream: bool = True
    think: Switch = None


class Options(SamplingFields, kw_only=True):
    """The supported Ollama model options."""

    repeat_last_n: int = 64
    num_predict: int = -1
    stop: str | list[str] | None = None

    @property
    def tokens(self) -> int | None:
        """Below 1 stands for as many as there is room for."""
        return self.num_predict if self.num_predict > 0 else None


CHAT = Body(OllamaChatFields, NEUTRAL, HARMLESS)
GENERATE = Body(GenerateFields, NEUTRAL, HARMLESS)
OPTIONS = Body(Options, _OPTIONS_NEUTRAL, _OPTIONS_HARMLESS)


async def chat(market: Market, answer: Answer, request: Request) -> ASGIApp:
    """Generate a chat response (Ollama API)."""
    asked = await CHAT.read(request)
    options = OPTIONS.of(asked.options, "options")
    script = LineScript(asked.model, lambda text: {"message": {"role": "assistant", "content": text}})
    if not asked.messages:
        await market.find(asked.model)
        return script.loaded()
    turns = [turn_of(message, f"messages[{index}]") for index, message in enumerate(asked.messages)]
    tools = tools_of([tool.function for tool in asked.tools], "auto", answer=_form(asked.format))
    odds = wanted(asked.logprobs, asked.top_logprobs)
    thinking = thinking_of(asked.think)
    task = task_of(
        turns, tokens=options.tokens, tools=tools, sampling=options.sampling, logprobs=odds, thinking=thinking
    )
    return ReplyApp(answer, [_voice(asked.model, task, options, script)], asked.stream, tools)


async def generate(market: Market, answer: Answer, request: Request) -> ASGIApp:
    """Generate a completion for one prompt (Ollama API)."""
    asked = await GENERATE.read(request)
    options = OPTIONS.of(asked.options, "options")
    script = LineScript(asked.model, lambda text: {"response": text})
    if not asked.prompt:
        await market.find(asked.model)
        return script.loaded()
    task = InferTask(
        prompts=(asked.prompt,),
        system=asked.system,
        plain=asked.raw,
        form=_form(asked.format),
        num_predict=tokens_of(options.tokens),
        logprobs=wanted(asked.logprobs, asked.top_logprobs),
        thinking=thinking_of(asked.think),
        **options.sampling,
    )
    return ReplyApp(answer, [_voice(asked.model, checked(task), options, script)], asked.stream)


def _voice(model: str, task: InferTask, options: Options, script: LineScript) -> Voice:
    return Voice(InferenceRequest(model, task, stop_words(options.stop, "options.stop")), script)


def _form(wished: str | dict[str, Any]) -> str:
    """Ollama's clients send a schema as it is."""
    return form_of({"type": "json_schema", "schema": wished} if isinstance(wished, dict) else wished, "format")


def _weighed(logprobs: Sequence[Odds]) -> dict[str, object]:
    return {"logprobs": entries(logprobs)} if logprobs else {}


@dataclass(frozen=True, slots=True)
class LineScript:
    """`put` is where a text stands in a line. See `reply.Script`."""

    model: str
    put: Callable[[str], dict[str, object]]
    began_ns: int = field(default_factory=time.monotonic_ns)
    media_type: str = "application/x-ndjson"

    def whole(self, said: CompletedResponse) -> object:
        """The last line, with all of the text."""
        took_ns = time.monotonic_ns() - self.began_ns
        counts = {"prompt_eval_count": said.prompt_tokens, "eval_count": said.generated_tokens}
        reason = "length" if said.ended == "length" else "stop"
        odds = _weighed(beside(said))
        # finding a worker, and its loading of the model, cannot be told from reading the prompt
        prompt_ns = max(0, said.first_text_ns - self.began_ns)
        times = {"total_duration": took_ns, "load_duration": 0, "prompt_eval_duration": max(1, prompt_ns)}
        times["eval_duration"] = max(1, took_ns - prompt_ns)
        line = self._line(said.text, done_reason=reason, **times, **counts, **odds)
        return self._with_call(line, said)

    def begin(self) -> bytes:
        """There is no opening."""
        return b""

    def piece(self, text: str, logprobs: Sequence[Odds] = ()) -> bytes:
        """More text."""
        return msgspec.json.encode(self._line(text) | _weighed(logprobs)) + b"\n"

    def end(self, said: CompletedResponse) -> bytes:
        """Why it ends, and what it has cost."""
        whole = self.whole(said)
        assert isinstance(whole, dict)
        whole.pop("logprobs", None)  # they came with the text
        return msgspec.json.encode(self._with_call(whole | self.put(""), said)) + b"\n"

    def broken(self, error: CyxError) -> bytes:
        """An error that clients raise."""
        return msgspec.json.encode(error_body(error)) + b"\n"

    def loaded(self) -> ASGIApp:
        """For a client that asks nothing, so that the model is loaded. Nodes see to that by themselves."""
        return written(self._line("", done_reason="load"))

    def _with_call(self, line: dict[str, Any], said: CompletedResponse) -> dict[str, Any]:
        if said.calls:
            functions = [{"name": call.name, "arguments": call.arguments} for call in said.calls]
            line["message"]["tool_calls"] = [{"function": function} for function in functions]
        return line

    def _line(self, text: str, **last: object) -> dict[str, object]:
        now = datetime.now(UTC).isoformat().replace("+00:00", "Z")
        return {"model": self.model, "created_at": now, **self.put(text), "done": bool(last), **last}
