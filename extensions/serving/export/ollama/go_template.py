"""Generates the Go template that writes a prompt in an inferred layout."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import combinations

from .go_text import action, block, first_match, json_definitions, literal, quoted, trim_definition
from .layout import Conditions, Layout, Placement, ToolSyntax
from .trained_tools import SIGNATURE, TrainedTool

_HEADER_SLOTS = {"start", "system", "system_2", "tool"}
# These lines set a variable for each of the `Conditions`. `$prefill` is an answer that the model is to continue.
_SETUP = """{{ $previous := "start" }}{{ $think := .Think }}{{ $has_system := $system }}{{ $has_begun := false }}
{{ $is_current_turn := false }}{{ $has_calls := false }}{{ $is_last_answer := false }}{{ $ends_with_result := false }}
{{ $has_one_question := true }}{{ $last_question := -1 }}{{ $last_answer := -1 }}{{ $prefill := -1 }}
{{ range $i, $message := .Messages }}{{ $ends_with_result = eq .Role "tool" }}{{ $prefill = -1 }}
{{ if eq .Role "user" }}{{ $has_one_question = lt $last_question 0 }}{{ $last_question = $i }}{{ end }}
{{ if eq .Role "assistant" }}{{ if or $message.ToolCalls (gt (len (slice $.Messages $i)) 1) }}{{ $last_answer = $i }}
{{ else }}{{ $prefill = $i }}{{ end }}{{ end }}{{ end }}"""


def go_template(layout: Layout, tools: Sequence[TrainedTool], parser_hints: str) -> str:
    """Return the template's text. `parser_hints` is code that Ollama analyses, but that is never run."""
    generator = _Generator(layout, tools)
    code = "\n".join([block("if false", parser_hints), generator.prompt(), *generator.definitions()])
    # The dash drops the line break before it.
    return "\n".join("{{-" + line.removeprefix("{{") for line in code.split("\n") if line)


class _Generator:
    """Writes code that visits the slots in the order of `layout._slots`."""

    def __init__(self, layout: Layout, tools: Sequence[TrainedTool]) -> None:
        self._layout = layout
        self._tools = tools
        self._syntax = layout.tool_syntax or ToolSyntax()

    def prompt(self) -> str:
        """Return the main template."""
        system = action("$system := .System")  # Ollama joins all system messages.
        if self._layout.shows("later_system"):
            first_message = block('if eq .Role "system"', action("$system = .Content")) + action("break")
            system = action('$system := ""') + block("range .Messages", first_message)
        # Ollama accepts tools if, and only if, a template mentions them.
        has_tools = action("$has_tools := .Tools") if self._layout.tool_syntax else ""
        lines = [
            system + has_tools,
            _SETUP,
            self._system("system") + self._tool_list("tool") + self._system("system_2"),
            block("range $i, $message := .Messages", block("if ne $i $prefill", self._message())),
            block("if not $has_begun", self._slot("question", '""')),
            self._slot("end", '""'),
            block("if ge $prefill 0", action("(index .Messages $prefill).Content")),
        ]
        return "\n".join(lines)

    def definitions(self) -> list[str]:
        """Return the named templates that the main one calls."""
        trims = {(placement.left, placement.right) for placement in self._layout.placements.values() if placement}
        definitions = [trim_definition(*sides) for sides in sorted(trims - {("none", "none")})]
        if self._layout.tool_syntax is None:
            return definitions
        writer = "json_0" if self._syntax.indent else "json"
        other_tool = action(f'template "{writer}" {".Function" if self._syntax.function_only else "."}')
        texts = [literal(self._syntax.tool_text(tool.definition)) for tool in self._tools]
        tool = action('$signature := ""') + block("with .Function", action(f"$signature = {SIGNATURE}"))
        value = action('template "json" .')
        if self._syntax.arguments == "pairs_plain_scalars":
            for json_text, python_text in (("true", "True"), ("false", "False"), ("null", "None")):
                value = block(f'if eq (json .) "{json_text}"', literal(python_text), value)
        if self._syntax.arguments.startswith("pairs_plain"):
            value = block('if eq (printf "%T" .) "string"', action("."), value)
        return [
            *definitions,
            block('define "tool"', tool + self._by_signature(texts, other_tool)),
            block('define "value"', value),
            *json_definitions(self._syntax.indent),
        ]

    def _message(self) -> str:
        conditions = action(
            "$is_current_turn := ge $i $last_question",
            "$has_calls := $message.ToolCalls",
            "$is_last_answer := eq $i $last_answer",
        )
        # Ollama drops the oldest messages of a long conversation, which may then begin with any role.
        lacks_question = block("if not $has_begun", self._slot("question", '""'))
        may_greet = self._layout.shows("answer", after="start")
        before_last_question = block("if eq $i $last_question", self._tool_list("tool_2") + self._system("system_3"))
        code = before_last_question + self._slot("question", "$message.Content")
        if self._layout.shows("result"):
            code = block('if eq .Role "tool"', lacks_question + self._result(), code)
        opening = block("if or $has_calls $message.Thinking", lacks_question) if may_greet else lacks_question
        code = block('if eq .Role "assistant"', opening + self._answer(), code)
        later_system = block("if $i", self._slot("later_system", "$message.Content"))
        return conditions + block('if ne .Role "system"', code + action("$has_begun = true"), later_system)

    def _answer(self) -> str:
        answer = self._slot("answer", "$message.Content")
        if self._layout.shows("name"):
            call = self._slot("name", "$call.Function.Name") + self._slot("call_id", "$call.ID")
            call += self._arguments() + self._slot("call_id_2", "$call.ID")
            answer = block("if or $message.Content (not $has_calls)", answer)
            answer += block("range $call := $message.ToolCalls", call)
        return block("if $message.Thinking", self._slot("thought", "$message.Thinking")) + answer

    def _arguments(self) -> str:
        """Write a call's arguments in the order of a trained tool's parameters, or else the required ones first."""
        lookup = action('$signature := ""', "$required := slice $.Messages 0 0")
        found = action(f"$signature = {SIGNATURE}", "$required = .Parameters.Required")
        lookup += block("range $.Tools", block("with .Function", block("if eq .Name $call.Function.Name", found)))
        ranks = [
            "".join(
                block(f"if eq $key {quoted(name)}", action(f"$rank = {rank}"))
                for rank, name in enumerate(tool.parameter_names)
            )
            for tool in self._tools
        ]
        required_rank = block("range $index, $name := $required", block("if eq $key $name", action("$rank = $index")))
        most_parameters = max((len(tool.parameter_names) for tool in self._tools), default=0)
        lookup += action(f"$last_rank := {most_parameters}")
        lookup += block("if gt (len $required) $last_rank", action("$last_rank = len $required"))
        if self._syntax.arguments == "object":
            entry = action(
                "$separator", '$separator = ", "', 'template "string" $key', '": "', 'template "json" $value'
            )
        else:
            entry = self._slot("key", "$key") + self._slot("value", 'template "value" $value')
        ranked = (
            action("$rank := $last_rank") + self._by_signature(ranks, required_rank) + block("if eq $rank $pass", entry)
        )
        # The length of the padded string is `$last_rank + 1`.
        passes = block(
            'range $pass := len (printf "%*s." $last_rank "")',
            block("range $key, $value := $call.Function.Arguments", ranked),
        )
        if self._syntax.arguments != "object":
            return f"\n{lookup}{passes}"
        members = action('$separator := ""') + lookup + passes + literal("}")
        return self._slot("arguments", '"{"') + "\n" + block('if eq $previous "arguments"', members)

    def _result(self) -> str:
        content = 'template "string" $message.Content' if self._syntax.quotes_results else "$message.Content"
        values = {
            "result_id": "$message.ToolCallID",
            "result_name": "$message.ToolName",
            "result": content,
            "result_id_2": "$message.ToolCallID",
        }
        return "".join(self._slot(name, value) for name, value in values.items())

    def _system(self, slot: str) -> str:
        return block("if $system", self._slot(slot, "$system"))

    def _tool_list(self, slot: str) -> str:
        return block("range $tool := $.Tools", self._slot(slot, 'template "tool" $tool'))

    def _by_signature(self, branches: list[str], otherwise: str) -> str:
        conditions = [f"eq $signature {quoted(tool.signature)}" for tool in self._tools]
        return first_match(list(zip(conditions, branches, strict=True)), otherwise)

    def _slot(self, name: str, value: str) -> str:
        """Return code that writes the text before a slot, and then the pipeline `value`."""
        cases: dict[str, dict[Conditions, str]] = {}
        for (slot, previous, conditions), placement in self._layout.placements.items():
            if slot == name:
                cases.setdefault(previous, {})[conditions] = _placement_code(name, value, placement)
        previous_slots: dict[str, list[str]] = {}
        # The first group also serves after slots that no test conversation has put before this one.
        for previous in sorted(cases, key=_HEADER_SLOTS.__contains__):
            previous_slots.setdefault(_decision(cases[previous]), []).append(previous)
        branches = [(f"eq $previous {' '.join(map(quoted, slots))}", code) for code, slots in previous_slots.items()]
        return first_match(branches[1:], branches[0][1]) if branches else ""


def _placement_code(slot: str, value: str, placement: Placement | None) -> str:
    if placement is None:
        return ""
    if (placement.left, placement.right) != ("none", "none"):
        value = f'template "trim_{placement.left}_{placement.right}" {value}'
    return literal(placement.prefix) + action(value, f'$previous = "{slot}"')


def _decision(cases: dict[Conditions, str]) -> str:
    """Return code that chooses among `cases` by as few conditions as possible."""
    if len(set(cases.values())) == 1:
        return next(iter(cases.values()))
    names = Conditions._fields
    subsets = (subset for size in range(len(names)) for subset in combinations(names, size + 1))
    name = next(subset for subset in subsets if _determines(subset, cases))[0]
    if_true = {conditions: code for conditions, code in cases.items() if getattr(conditions, name)}
    if_false = {conditions: code for conditions, code in cases.items() if conditions not in if_true}
    return block(f"if ${name}", _decision(if_true), _decision(if_false))


def _determines(names: tuple[str, ...], cases: dict[Conditions, str]) -> bool:
    outcomes: dict[tuple[bool, ...], str] = {}
    return all(
        outcomes.setdefault(tuple(getattr(conditions, name) for name in names), code) == code
        for conditions, code in cases.items()
    )
