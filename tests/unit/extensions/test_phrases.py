"""The readers in `protocol/phrases/` understand the sentences that the core and its extensions build."""

import ast
from pathlib import Path

import pytest

from cyxnode.protocol.errors import LocalError, VersionMismatch
from cyxnode.protocol.messages.trade import DeclineCause, Reason
from cyxnode.protocol.phrases.hints import PHRASES, decline_cause, split_wait, with_wait
from cyxnode.protocol.phrases.refusals import decode_refusal, prompt_refusal, refuser_version
from cyxnode.scheduler.peers.versions import too_old_text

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

    def declines(self):
        """Yield the reason and the hint of each call or tuple in which one follows the other."""
        for node in self.nodes:
            match node:
                case (
                    ast.Call(args=[*_, reason, hint])
                    | ast.Tuple(elts=[*_, reason, hint])
                    | ast.Call(keywords=[*_, ast.keyword(value=reason), ast.keyword(value=hint)])
                ):
                    name = getattr(reason.body if isinstance(reason, ast.IfExp) else reason, "attr", "")
                    if name in Reason.__members__:
                        yield Reason[name], self.text(hint)

    def sentences(self):
        """Yield the text of each value that is returned or assigned."""
        return (self.text(node.value) for node in self.nodes if isinstance(node, ast.Return | ast.Assign))

    def errors(self):
        for node in self.nodes:
            match node:
                case ast.Call(func=ast.Name(id="LocalError"), args=[message], keywords=keywords):
                    yield LocalError(self.text(message), **{item.arg: self.text(item.value) for item in keywords})


def test_every_cause_and_wait_is_read_from_a_decline_that_workers_send():
    modules = (
        "awards/market_jobs",
        "bidding/rule_pricing",
        "awards/order_fetch",
        "awards/unpaid_downloads",
        "bidding/leaser",
        "bidding/quoter",
        "bidding/quoting",
    )
    declines = [decline for module in modules for decline in Source(f"scheduler/worker/{module}").declines()]
    declines.append((Reason.ORDER, too_old_text("the provider", "0.5.0")))  # in place of an outdated node's bid
    for module in (
        "extensions/scripts/provider/consent",
        "extensions/scripts/worker/service",
        "extensions/scripts/worker/delivery",
    ):
        declines += [(Reason.CONSENT, sentence) for sentence in Source(module).sentences()]
    assert {decline_cause(*decline) for decline in declines} == {None, *DeclineCause}
    assert ("another job is running", 420) in [split_wait(hint) for _, hint in declines]
    assert [split_wait(with_wait("busy", wait_ms)) for wait_ms in (1, 60_001)] == [("busy", 60), ("busy", 120)]


def test_the_phrases_that_select_a_fix_occur_in_the_workers_source():
    paths = [*(ROOT / "scheduler" / "worker").rglob("*.py"), *(ROOT / "extensions" / "scripts" / "worker").glob("*.py")]
    source = "".join(path.read_text() for path in (*paths, ROOT / "extensions/scripts/provider/consent.py"))
    source += too_old_text("the provider", "0.5.0")  # The buyer puts this in place of an outdated node's bid.
    assert not [words for _, words in PHRASES.values() if words not in source]


@pytest.mark.parametrize("module", ["text/writing", "text/vectors", "backends/llama_cpp/stream"])
def test_each_engines_refusal_of_a_long_prompt_is_read(module):
    errors = [prompt_refusal(str(error)) for error in Source(f"extensions/serving/{module}").errors()]
    assert (7, (7, 7), "at most 7") in [
        (error.index, error.token_counts, error.fix) for error in errors if error.is_too_long
    ]


def test_a_refusers_version_is_read():
    assert refuser_version(decode_refusal(str(VersionMismatch(3, 4)))) == 4
