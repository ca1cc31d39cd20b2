"""Images go with the right prompt, reasoning stays out of the answer, and a used-up contract is renewed."""

from contextlib import asynccontextmanager
from dataclasses import dataclass, replace

import pytest
import trio

import cyxnode
from cyxnode.extensions.serving.buyer.asking import find_model
from cyxnode.extensions.serving.cli.chat.chat import ChatOptions, _Chat
from cyxnode.extensions.serving.cli.chat.history import ChatHistory
from cyxnode.extensions.serving.cli.chat.output import ResponsePrinter
from cyxnode.extensions.serving.text.writing import encode_prompts
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.inference import Image
from cyxnode.protocol.limits.compute import IMAGES_MAX
from cyxnode.scheduler.buyer.request import Stage
from support.gateway.gateway_lines import LONG
from support.market.talkers_world import talkers
from support.serving.scripted_models import ScriptedModels

PNG = Image("image/png", b"\x89PNG\r\n\x1a\n pixels")
SAMPLING = {"system": "", "temperature": "0", "top_k": 40, "num_predict": 40, "seed": 1}
OPTIONS = ChatOptions(model="sim", profile=None, bootstrap=None, budget=None, faucet=False, node=None, **SAMPLING)


@dataclass
class Lines:
    lines: list[str]
    is_interactive: bool = True

    async def next(self):
        return self.lines.pop(0) if self.lines else None


def test_reasoning_goes_to_standard_error(capsys):
    printer = ResponsePrinter()
    for piece in ("\n", "Two and", " two."):
        printer.reasoning(piece)
    printer.text("Four")
    printer.finish("length")
    assert capsys.readouterr() == ("Four\n", "thinking: Two and two.\n(cut off by --num-predict)\n")


async def test_the_lines_of_a_job_count_from_the_start_of_the_chat(autojump_clock, monkeypatch, capsys):
    @asynccontextmanager
    async def open_buyer(observe):
        await trio.sleep(7)
        observe(Stage("started", 0, "on ann"))
        raise LocalError("the network is gone")
        yield

    monkeypatch.setattr(ChatOptions, "join", lambda self: (open_buyer, None))
    await trio.sleep(100)
    chat = _Chat(OPTIONS, 0, Lines([]))
    with pytest.raises(LocalError):
        await chat.run("sim")
    assert capsys.readouterr().err.split()[:3] == ["7.00", "s", "started"] and chat.started_at == 100


async def test_only_a_typed_line_attaches_an_image(tmp_path):
    (path := tmp_path / "my photo.jpg").write_bytes(PNG.data)
    typed = _Chat(OPTIONS, 0, Lines([f"/image '{path}'", "What is it?"]))
    (turn,) = OPTIONS.task(await typed._next_prompt(), images=typed.images).dialogue(0)
    assert (turn.text, turn.images) == ("What is it?", (PNG,))
    piped = _Chat(OPTIONS, 0, Lines([f"/image {path}"], is_interactive=False))
    assert await piped._next_prompt() == f"/image {path}" and not piped.images


def test_an_image_stays_in_the_history_until_a_request_would_have_too_many():
    history = ChatHistory()
    history.add((), "What is it?", "A circle.", (PNG,))
    assert history.turns_before("And this?", (PNG,))[0].images == (PNG,)
    assert history.turns_before("And these?", (PNG,) * IMAGES_MAX) == ()


class ShortContext(ScriptedModels):
    """Counts a token per word, and reads at most ten."""

    def session(self, model, task):
        encode_prompts(task, lambda *_: " ".join(turn.text for turn in task.dialogue(0)).split(), 11)
        return super().session(model, task)


async def chat_without_limit(models, prompts, budget=0):
    async with talkers(nodes=1, min_jurors=0, serve=lambda _: models) as world:
        served = await find_model(world.service, "sim")
        chat = _Chat(replace(OPTIONS, num_predict=None), budget, Lines(prompts))
        await chat.converse(world.service, served, served.sellers)
        return chat


async def test_turns_are_dropped_only_after_an_overflow_and_that_is_said(autojump_clock, capsys):
    models = ShortContext([{"text": "Yes."}])
    await chat_without_limit(models, ["a b c", "d e f", "too long " * 9, "g", "h"])
    assert [[turn.text[0] for turn in task.turns[::2]] for task in models.tasks] == [[], ["a"], ["a", "d"], ["d", "g"]]
    assert {task.num_predict for task in models.tasks} == {131_072}
    messages = capsys.readouterr().err
    assert messages.count("dropped the oldest prompt") == messages.count("error: prompt") == 1


async def test_a_budget_ends_a_response_and_that_is_said(autojump_clock, capsys):
    chat = await chat_without_limit(ScriptedModels([{"text": "word "}] * 99), ["Hi"], budget=20_000)
    assert 0 < chat._cost() <= 20_000 and "cut off by the budget" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({"images": __file__}, "image: .* is not an image"),
        ({"images": ["missing.png"]}, "image: missing.png: No such file"),
        ({"messages": [{"role": "assistant", "content": "Hi"}]}, "messages: ends with the role assistant"),
        ({"messages": [{"role": "user", "text": "Hi"}]}, r"messages\[0\]: .*`text`"),
        ({"temperature": float("nan")}, "temperature: "),
        ({"model": "./missing"}, "model: missing does not exist"),
    ],
)
def test_python_refuses_bad_arguments_without_a_network(arguments, error):
    with pytest.raises(LocalError, match=error):
        cyxnode.chat(**{"model": "sim", "messages": "Hi"} | arguments)


@pytest.mark.slow
async def test_a_used_up_contract_is_renewed_at_a_terminal_but_not_for_a_pipe(autojump_clock, monkeypatch):
    monkeypatch.setattr("cyxnode.extensions.serving.router.providers.CONVERSATION_S", 1)
    async with talkers(nodes=2) as world:
        served = await find_model(world.service, "sim")

        async def responses_by_contract(lines):
            chat = _Chat(OPTIONS, 0, lines)
            await chat.converse(world.service, served, served.sellers)
            return [conversation.usage.number for conversation in chat.conversations]

        counts = await responses_by_contract(Lines([LONG] * 4))
        assert sum(counts) == 4 and len(counts) > 1
        with pytest.raises(LocalError, match="budget: does not cover the next response"):
            await responses_by_contract(Lines([LONG] * 9, is_interactive=False))


@pytest.mark.slow
async def test_a_chat_under_a_budget_keeps_its_one_contract(autojump_clock):
    chat = await chat_without_limit(ScriptedModels([{"text": "Yes."}]), ["a", "b", "c"], budget=200_000)
    assert [conversation.usage.number for conversation in chat.conversations] == [3]


@pytest.mark.slow
async def test_a_pipes_first_prompt_may_be_too_long_for_the_first_contract(autojump_clock):
    models = ScriptedModels([{"text": "Yes."}])
    async with talkers(nodes=1, min_jurors=0, serve=lambda _: models) as world:
        served = await find_model(world.service, "sim")
        chat = _Chat(OPTIONS, 0, Lines(["word " * 60_000], is_interactive=False))
        await chat.converse(world.service, served, served.sellers)
    assert len(models.tasks) == 1
