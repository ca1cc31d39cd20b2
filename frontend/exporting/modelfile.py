"""Generates Ollama's Modelfile for a GGUF file. Ollama uses Go templates, not the file's Jinja template."""

from __future__ import annotations

from collections.abc import Sequence

from ...executor.text.chat_format import ChatFormat


def modelfile(gguf_name: str, chat: ChatFormat, stops: Sequence[str]) -> str:
    """Return the Modelfile for a GGUF file in the same folder. `gguf_name` must satisfy `is_plain`."""
    lines = [f'FROM "./{gguf_name}"', f'TEMPLATE """{_template(chat)}"""']
    default = chat.start.removeprefix(chat.before_system).removesuffix(chat.after_system)
    # The template has the default too, so one that a Modelfile cannot quote is not lost.
    is_default = chat.start == chat.before_system + default + chat.after_system and not chat.system_is_last
    if is_default and is_plain(default.replace("\n", " ")):
        lines.append(f'SYSTEM """{default}"""')
    lines += [f'PARAMETER stop "{stop}"' for stop in stops if is_plain(stop)]
    return "\n".join(lines) + "\n"


def is_plain(text: str) -> bool:
    """Return whether a Modelfile can quote `text`. The format has no escapes, and drops unprintable characters."""
    return bool(text) and text.isprintable() and '"' not in text


def _template(chat: ChatFormat) -> str:
    system = f"{{{{ $.System }}}}{_literal(chat.after_system)}"
    first, last = ("", system) if chat.system_is_last else (system, "")
    lines = [
        '{{ $asked := -1 }}{{ range $i, $_ := .Messages }}{{ if eq .Role "user" }}{{ $asked = $i }}{{ end }}{{ end }}',
        f"{{{{ if .System }}}}{_literal(chat.before_system)}{first}{{{{ else }}}}{_literal(chat.start)}{{{{ end }}}}",
        '{{ $role := "" }}{{ range $i, $_ := .Messages }}{{ if ne .Role "system" }}',
        '{{ if eq .Role "assistant" }}',
        f"{{{{ if gt $i $asked }}}}{_literal(chat.prompt)}{{{{ else }}}}{_literal(chat.before_answer)}{{{{ end }}}}",
        f'{{{{ else }}}}{{{{ if eq $role "assistant" }}}}{_literal(chat.after_answer)}{{{{ end }}}}',
        *([f"{{{{ if and $.System (eq $i $asked) }}}}{last}{{{{ end }}}}"] if last else []),
        "{{ end }}{{ .Content }}{{ $role = .Role }}{{ end }}{{ end }}",
        f'{{{{ if ne $role "assistant" }}}}{_literal(chat.prompt)}{{{{ end }}}}',
    ]
    return "\n".join("{{-" + line.removeprefix("{{") for line in lines)  # the dash drops the line break before it


def _literal(text: str) -> str:
    """Quote text as a Go string, so that it can neither end the template nor become a template action."""
    escaped = "".join(map(_escape, text))
    return f'{{{{ "{escaped}" }}}}'


def _escape(char: str) -> str:
    if char == "\n":
        return "\\n"
    if char.isascii() and is_plain(char) and char != "\\":
        return char
    return f"\\U{ord(char):08x}"
