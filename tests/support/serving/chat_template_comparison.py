"""Compares the prompts of a served GGUF model with those of Transformers, for real chat templates that TRL ships.

A chat and Transformers' rendering of it, sent as a raw prompt, must give the same token count and the same logit bits.
"""

from __future__ import annotations

import copy
import datetime
import json
import re
import tempfile
from dataclasses import dataclass, field
from importlib.util import find_spec
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import msgspec
import trio
from msgspec import UNSET
from transformers.utils.chat_template_utils import render_jinja_template

from cyxnode.extensions.serving.backends.llama import LlamaModel
from cyxnode.protocol.inference import InferTask, Tool, ToolCall, Turn
from support.models.byte_gguf import BOS, EOS, byte_model, respond, serving

TEMPLATES = ("smollm2", "qwen2_5", "qwen3", "qwen3_5_think", "qwen3_coder", "llama3_1", "llama3_2", "gemma3")
TEMPLATES += ("gemma4", "mistral", "mistral_medium_3_5", "gptoss")
PARAMETERS = {"type": "object", "properties": {"port": {"type": "string", "description": "Its name."}}}
PARAMETERS |= {"required": ["port"]}
TOOL = Tool("tide", "High tide.", json.dumps(PARAMETERS))
TOOLS = [{"type": "function", "function": {"name": "tide", "description": "High tide.", "parameters": PARAMETERS}}]
SYSTEM = {"role": "system", "content": "Be brief."}
QUESTION = {"role": "user", "content": "High tide in Brest?"}
ANSWER = {"role": "assistant", "content": "Noon."}
FOLLOW_UP = {"role": "user", "content": "And Cork?"}
FUNCTION = {"name": "tide", "arguments": {"port": "Brest"}}
CALL = ANSWER | {"content": "", "tool_calls": [{"id": "abc123xyz", "type": "function", "function": FUNCTION}]}
RESULT = {"role": "tool", "tool_call_id": "abc123xyz", "name": "tide", "content": "At noon."}
CHATS = {
    "question": ([QUESTION], {}),
    "turns": ([SYSTEM, QUESTION, ANSWER, FOLLOW_UP], {}),
    "tools": ([SYSTEM, QUESTION], {"tools": TOOLS}),
    "result": ([SYSTEM, QUESTION, CALL, RESULT], {"tools": TOOLS}),
    "thinking on": ([SYSTEM, QUESTION], {"enable_thinking": True}),
    "thinking off": ([SYSTEM, QUESTION], {"enable_thinking": False}),
    "reasoning": ([SYSTEM, QUESTION, ANSWER | {"reasoning_content": "Hm."}, FOLLOW_UP], {"enable_thinking": True}),
}
DATE = datetime.date(2025, 3, 9)
_END_OF_CALL = r"<\|im_end\|>|<\|eot_id\|>|</s>|<\|call\|>|<\|tool_response>"


@dataclass
class Comparison:
    prompts: dict[str, bool] = field(default_factory=dict)  # by template and chat: whether the prompts are equal
    calls: dict[str, bool] = field(default_factory=dict)  # by template: whether a call in its own format is parsed


def read_template(name: str) -> str:
    return (Path(find_spec("trl").origin).with_name("chat_templates") / f"{name}.jinja").read_text()


def render(template: str, messages: list[Any], **arguments: Any) -> str:
    arguments |= {"bos_token": BOS, "eos_token": EOS}
    with patch("transformers.utils.chat_template_utils.datetime", SimpleNamespace(now=lambda: DATE)):
        return render_jinja_template([copy.deepcopy(messages)], chat_template=template, **arguments)[0][0]


async def reads(model: LlamaModel, task: InferTask, prompt: str) -> bool:
    """Return whether the model reads exactly `prompt` for a task."""
    chat = await respond(model, msgspec.structs.replace(task, num_predict=1))
    raw = await respond(model, InferTask(prompts=(prompt,), plain=True, num_predict=1))
    return (chat.prompt_tokens, chat.trace) == (raw.prompt_tokens, raw.trace)


def _task(messages: list[Any], arguments: dict[str, Any]) -> InferTask:
    call = ToolCall("tide", json.dumps(FUNCTION["arguments"]), "abc123xyz")
    turns = [
        Turn(
            message["role"],
            message["content"],
            reasoning=message.get("reasoning_content", UNSET),
            calls=(call,) if message is CALL else UNSET,
            call_id=message.get("tool_call_id", UNSET),
            name=message.get("name", UNSET),
        )
        for message in messages
    ]
    tools = (TOOL,) if "tools" in arguments else UNSET
    thinking = arguments.get("enable_thinking", UNSET)
    task = InferTask(prompts=("",), tools=tools, thinking=thinking, date=DATE.isoformat(), num_predict=256)
    return task.with_dialogue(turns)


async def _parses_call(model: LlamaModel, template: str) -> bool:
    prompt = render(template, [QUESTION], tools=TOOLS, add_generation_prompt=True)
    dialogue = render(template, [QUESTION, CALL], tools=TOOLS)
    start = next(length for length in range(len(prompt), -1, -1) if dialogue.startswith(prompt[:length]))
    script = re.split(_END_OF_CALL, dialogue[start:])[0]
    response = await respond(model, _task([QUESTION], {"tools": TOOLS}), script + EOS)
    return [{"name": call.name, "arguments": json.loads(call.arguments)} for call in response.calls] == [FUNCTION]


async def compare_templates(folder: Path) -> Comparison:
    comparison = Comparison()
    for name in TEMPLATES:
        template = read_template(name)
        async with serving(byte_model(folder, template), sequences=1) as model:
            for chat, (messages, arguments) in CHATS.items():
                if all(argument in template for argument in arguments):
                    prompt = render(template, messages, add_generation_prompt=True, **arguments)
                    comparison.prompts[f"{name}: {chat}"] = await reads(model, _task(messages, arguments), prompt)
            if "tools" in template:
                comparison.calls[name] = await _parses_call(model, template)
    return comparison


def prompts_equal() -> tuple[int, int]:
    """Return the number of prompts that equal those of Transformers, and the number compared."""
    with tempfile.TemporaryDirectory() as folder:
        prompts = trio.run(compare_templates, Path(folder)).prompts
    return sum(prompts.values()), len(prompts)
