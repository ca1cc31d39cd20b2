"""The readers in `protocol/phrases/` understand the sentences that the core and its extensions build."""

import ast
from pathlib import Path

import pytest

from cyxnode.protocol.errors import LocalError, VersionMismatch
from cyxnode.protocol.phrases.refusals import decode_refusal, prompt_refusal, refuser_version

ROOT = Path(__file__).parents[3]


class Source:
    """A module whose string expressions can be evaluated. Any value that is not a known string becomes "7"."""

    def __init__(self, module):
        self.nodes = list(ast.walk(ast.parse((ROOT / f"{module}.py").read_text("utf-8"))))
        self.assignments = [node for node in self.nodes if isinstance(node, ast.Assign)]

    def text(self, node):
        match node:
            case ast.Constant(value=str(text)):
                return text
            case ast.JoinedStr(values=parts):
                return "".join(map(self.text, parts))
            case ast.FormattedValue(value=part) | ast.IfExp(body=part):
                return self.text(part)
            case ast.Name(id=name):
                for assignment in sorted(self.assignments, key=lambda assignment: -assignment.lineno):
                    if assignment.end_lineno < node.lineno and getattr(assignment.targets[0], "id", "") == name:
                        return self.text(assignment.value)
        return "7"

    def errors(self):
        for node in self.nodes:
            match node:
                case ast.Call(func=ast.Name(id="LocalError"), args=[message], keywords=keywords):
                    yield LocalError(self.text(message), **{item.arg: self.text(item.value) for item in keywords})


@pytest.mark.parametrize("module", ["text/writing", "text/vectors", "backends/llama_cpp/stream"])
def test_each_engines_refusal_of_a_long_prompt_is_read(module):
    errors = [prompt_refusal(str(error)) for error in Source(f"extensions/serving/{module}").errors()]
    assert (7, (7, 7), "at most 7") in [
        (error.index, error.token_counts, error.fix) for error in errors if error.is_too_long
    ]


def test_a_refusers_version_is_read():
    assert refuser_version(decode_refusal(str(VersionMismatch(3, 4)))) == 4
