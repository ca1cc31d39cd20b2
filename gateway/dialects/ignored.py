"""Finds the fields of an inference request that are accepted but have no effect, at any depth.

Clients and coding tools send many of them with every request, so they are reported rather than refused.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from typing import Any, TypeVar

from starlette.requests import Request

from ..limits import PROMPT_BODY_MAX_BYTES
from ..routes.body import Body, read_object
from .notices import note_ignored
from .thinking import EFFORTS

T = TypeVar("T")
_DEPTH_MAX = 8  # Deeper content is refused by its parser.
_PART = "type text refusal image_url source content title context thinking id name input tool_use_id is_error tool_name"
_TOOL = "type name description parameters input_schema function format tools execution"
_SWITCH = "type enabled effort"
_FORMAT = "type schema json_schema strict definition"
_USED_NAMES = {
    "messages": "role content images tool_calls function_call refusal tool_call_id name tool_name reasoning_content "
    "reasoning thinking",
    "input": "type role content call_id summary name namespace arguments input output tools reasoning current_time",
    **dict.fromkeys(("content", "system", "output", "summary"), _PART),
    "image_url": "url",
    "source": "type data url media_type content",
    "tool_calls": "type id function custom",
    "tools": _TOOL,
    "function": "name description parameters arguments",
    "tool_choice": "type name function allowed_tools mode tools disable_parallel_tool_use",
    **dict.fromkeys(("reasoning", "reasoning_effort", "think", "thinking", "enable_thinking"), _SWITCH),
    "chat_template_kwargs": "enable_thinking thinking reasoning_effort",
    **dict.fromkeys(("response_format", "json_schema", "format"), _FORMAT),
    "output_config": "format effort",
    "text": "format",
    "stream_options": "include_usage",
}
_USED = {parent: frozenset(names.split()) for parent, names in _USED_NAMES.items()}
"""The fields that the parsers use, by the name of the object that has them. Other objects are passed on whole."""
_SWITCHES = ("reasoning", "reasoning_effort", "think", "thinking", "enable_thinking", "effort")


@dataclass(frozen=True, slots=True)
class InferenceBody(Body[T]):
    """A body with prompts, whose ignored fields are reported in the response.

    `skips` says whether the API's parser leaves out a whole object, given the name of the list that it is in.
    """

    max_bytes: int = PROMPT_BODY_MAX_BYTES
    skips: Callable[[str, dict[str, Any]], bool] = lambda parent, item: False

    async def read(self, request: Request) -> T:
        fields = await read_object(request, self.max_bytes)
        body = self.parse(fields)
        for name, value in fields.items():
            if name == "options" and self.parts:
                note_ignored(
                    request.scope, (f"options.{key}" for key in _non_null_names(value or {}, self.parts[0].ignored))
                )
            elif name not in self.ignored and name != "format":  # Ollama's `format` is a JSON schema.
                note_ignored(request.scope, self._ignored_in(value, (name,)))
        note_ignored(request.scope, _non_null_names(fields, self.ignored))
        return body

    def _ignored_in(self, value: object, path: tuple[str, ...]) -> Iterator[str]:
        """Yield the paths of the ignored fields within a value, without list indices."""
        parent = path[-1]
        is_switch = parent in _SWITCHES and path[0] != "messages"
        if is_switch and isinstance(value, str) and value not in (*EFFORTS, "none"):
            yield ".".join(path)
        if parent not in _USED or len(path) > _DEPTH_MAX or "input" in path[1:]:  # A nested `input` has arguments.
            return
        for item in value if isinstance(value, list) else [value]:
            if not isinstance(item, dict):
                continue
            if self.skips(parent, item):
                yield ".".join((*path, str(item.get("type"))))
                continue
            used_names = _used_names(parent, item)
            for name in _non_null_names(item, item):
                if name not in used_names:
                    yield ".".join((*path, name))
                else:
                    yield from self._ignored_in(item[name], (*path, name))


def _used_names(parent: str, item: dict[str, Any]) -> frozenset[str]:
    """Return the fields of an object that have an effect. A speaker has no name, and an output has its call's."""
    is_speech = parent == "messages" and item.get("role") not in ("tool", "function")
    is_output = parent == "input" and str(item.get("type")).endswith("_output")
    return _USED[parent] - {"name", "namespace"} if is_speech or is_output else _USED[parent]


def _non_null_names(fields: dict[str, Any], names: Collection[str]) -> list[str]:
    return [name for name, value in fields.items() if name in names and value is not None]
