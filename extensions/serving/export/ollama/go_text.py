"""Go template code that writes text and JSON exactly as Jinja does.

Ollama's templates have no arithmetic and no string functions, and their `json` omits spaces and escapes `<`, `>` and
`&`. The definitions here make up for that with `slice`, `index` and `range`.
"""

from __future__ import annotations

from collections.abc import Iterator

_INDENTED_LEVELS = 10  # A definition takes one argument, so each level of indentation needs its own.
_SPACES = [char for char in map(chr, range(0x3001)) if char.isspace()]

_STRING = r"""{{ define "string" }}{{ "\x22" }}{{ range $i := len . }}{{ $byte := slice (slice $ $i) 0 1 }}
{{ if or (lt (index $ $i) 32) (eq (index $ $i) 34 92) }}{{ $quoted := json $byte }}
{{ slice $quoted 1 (len (slice $quoted 1)) }}{{ else }}{{ $byte }}{{ end }}{{ end }}{{ "\x22" }}{{ end }}"""


def is_plain(text: str) -> bool:
    """Return whether a Modelfile can quote `text`. The format has no escapes, and drops unprintable characters."""
    return bool(text) and text.isprintable() and '"' not in text


def action(*pipelines: str) -> str:
    """Return one template action for each pipeline."""
    return "".join("{{ " + pipeline + " }}" for pipeline in pipelines)


def block(opening: str, body: str, otherwise: str = "") -> str:
    """Return an `if`, `with`, `range` or `define` block, or nothing if it would be empty."""
    if not body and not otherwise:
        return ""
    return action(opening) + body + (otherwise and action("else") + otherwise) + action("end")


def first_match(branches: list[tuple[str, str]], otherwise: str) -> str:
    """Return a chain of `if` and `else if` for pairs of condition and code."""
    if not branches:
        return otherwise
    lines = [
        action(f"{'else if' if index else 'if'} {condition}") + code for index, (condition, code) in enumerate(branches)
    ]
    return "\n".join(["", *lines, action("else") + otherwise + action("end")])


def quoted(text: str) -> str:
    """Quote text as a Go string, so that it can neither end the template nor become a template action."""
    return '"' + "".join(map(_escape, text)) + '"'


def literal(text: str) -> str:
    """Return code that writes `text`."""
    return text and action(quoted(text))


def _escape(char: str) -> str:
    if char == "\n":
        return "\\n"
    if not char.isascii():
        return f"\\U{ord(char):08x}"
    return char if is_plain(char) and char != "\\" else f"\\x{ord(char):02x}"


def trim_definition(left: str, right: str) -> str:
    """Define `trim_LEFT_RIGHT`, which writes a string without the named kind of whitespace on each side."""
    code = action("$text := .")
    for trim, is_left in ((left, True), (right, False)):
        if trim == "none":
            continue
        steps = ""
        for size in (1, 2, 3) if trim == "spaces" else (1,):  # the bytes of a character in UTF-8
            spaces = "\n" if trim == "newlines" else [char for char in _SPACES if len(char.encode()) == size]
            cut = str(size) if is_left else f"(len (slice $text {size}))"
            parts = [f"slice $text 0 {cut}", f"slice $text {cut}"]
            edge, rest = parts if is_left else parts[::-1]
            condition = f"if and (ge (len $text) {size}) (eq ({edge}) {' '.join(map(quoted, spaces))})"
            steps += block(condition, action(f"$text = {rest}", "continue"))
        code += "\n" + block("range len $text", steps + action("break"))
    return block(f'define "trim_{left}_{right}"', code + action("$text"))


def json_definitions(indent: int | None) -> Iterator[str]:
    """Define `json`, which writes a value or a tool like `json.dumps`, and with `indent` also `json_0`."""
    yield _STRING
    yield _json_definition("json", "json", "", ", ", "")
    for level in range(_INDENTED_LEVELS if indent else 0):
        margin = " " * (indent or 0)
        outer = "\n" + margin * level
        nested = f"json_{level + 1}" if level + 1 < _INDENTED_LEVELS else "json"
        yield _json_definition(f"json_{level}", nested, outer + margin, f",{outer}{margin}", outer, is_top=level <= 3)


def _in_order(mapping: str, keys: str, body: str) -> str:
    """Run `body` for each `$key` and `$value` of a map: first for the list `keys`, and then alphabetically."""
    entries = f"range $key, $value := {mapping}"
    listed = block(f"range $listed := {keys}", block(entries, block("if eq $key $listed", body)))
    search = block(f"range $listed := {keys}", block("if eq $key $listed", action("$is_listed = true")))
    return listed + block(entries, action("$is_listed := false") + search + block("if not $is_listed", body))


def _json_definition(name: str, nested: str, opening: str, separator: str, closing: str, *, is_top: bool = True) -> str:
    """Ollama forgets the order of a schema's keys, so they are written in that of transformers' `get_json_schema`."""
    start = action(f"$separator := {quoted(opening)}")
    next_item = action("$separator", f"$separator = {quoted(separator)}")
    finish = block(f"if ne $separator {quoted(opening)}", literal(closing))

    def member(key: str, value: str, definition: str = nested) -> str:
        return next_item + action(f'template "string" {key}', '": "', f'template "{definition}" {value}')

    def optional(*fields: str) -> str:
        return "".join(block(f"with .{field}", member(quoted(field[0].lower() + field[1:]), ".")) for field in fields)

    def braces(members: str) -> str:
        return start + literal("{") + members + finish + literal("}")

    entry = member("$key", "$value")
    entries = "range $key, $value := ."
    array = (
        start + literal("[") + block("range .", next_item + action(f'template "{nested}" .')) + finish + literal("]")
    )
    type_first = block(entries, block('if eq $key "type"', entry)) + block(entries, block('if ne $key "type"', entry))
    properties = member('"properties"', ".", f"{nested}_properties")
    definitions = block("with .Defs", member('"$defs"', "."))
    code_by_types = {
        '"string"': action('template "string" .'),
        '"[]interface {}" "[]string"': array,
        '"map[string]interface {}"': braces(type_first),
        '"api.PropertyType"': block("if eq (len .) 1", action("json ."), array),
        '"*api.ToolPropertiesMap"': braces(block(f"{entries}All", entry)),
        '"api.ToolProperty"': braces(
            optional("AnyOf", "Type", "Items", "Enum", "Description", "Properties", "Required")
        ),
        '"template.templateToolFunctionParameters"': braces(
            optional("Type", "Items") + properties + optional("Required") + definitions
        ),
        '"template.templateToolFunction"': braces(
            optional("Name", "Description")
            + block("if or .Parameters.Type .Parameters.Properties", optional("Parameters"))
        ),
        '"template.templateTool"': braces(optional("Type", "Function")),
    }
    # Ollama analyses the whole template for each request, so deep levels omit the types that only a tool's top has.
    branches = [
        (f"eq $type {types}", code) for types, code in code_by_types.items() if is_top or "template." not in types
    ]
    code = block(f'define "{name}"', action('$type := printf "%T" .') + first_match(branches, action("json .")))
    if not is_top:
        return code
    return code + "\n" + block(f'define "{name}_properties"', braces(_in_order("$.Properties", "$.Required", entry)))
