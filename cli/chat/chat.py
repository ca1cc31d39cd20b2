"""`cyxnode chat`: a conversation with one model under one contract, answers as they are written."""

from __future__ import annotations

import signal
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import click
import trio

from ...common.options import Heading, option
from ...common.text import plain_lines
from ...protocol.errors import CyxError, LocalError, TransientError
from ...protocol.units import MicroCyx, NodeId, format_cyx
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import bundled, faucet_option, profile_options
from ..submit.generation import generation_options, model_option
from ..submit.options import BuyerOptions, node_option
from ..submit.prices import parse_budget
from ..submit.prompts import make_task, parse_model
from .history import ChatHistory
from .terminal import END_OF_INPUT, InputLines

if TYPE_CHECKING:
    from ...client.asking import ModelProviders
    from ...protocol.inference import InferTask, Turn
    from ...scheduler.buyer.conversation import Conversation
    from ...scheduler.buyer.service import BuyerService

WORKERS_IN_VAIN_MAX = 3  # that answer nothing, until a chat ends
NOT_VERIFIED_NOTE = "not verified: no juror checks a chat's responses; `cyxnode submit infer` asks for a jury"


@dataclass(frozen=True, slots=True)
class ChatOptions(BuyerOptions):
    """What `cyxnode chat` is told."""

    model: str
    node: frozenset[NodeId]
    system: str
    temperature: str
    top_k: int
    num_predict: int
    seed: int

    def task(self, prompt: str, turns: tuple[Turn, ...] = ()) -> InferTask:
        """One prompt after what was said before, with the sampling parameters of the options."""
        sampling = {"top_k": self.top_k, "num_predict": self.num_predict, "seed": self.seed}
        return make_task((prompt,), system=self.system, turns=turns, temperature=self.temperature, **sampling)


@click.command("chat")
@model_option
@generation_options(num_predict=256)
@profile_options("requester")
@seed_options(IN_HOME)
@option(
    "--budget",
    default=None,
    help="Maximum cost of the whole conversation, in CYX (default: ten minutes of generation).",
    group=Heading.PRICE,
)
@node_option
@faucet_option
@bundled("options", ChatOptions)
def chat(options: ChatOptions) -> None:
    """Chat with a model on the network, one prompt per line. Ctrl-C stops a response and Ctrl-D ends the
    conversation. The worker can read the conversation, and jurors do not verify the responses."""
    parse_model(options.model)
    options.task("?")  # says now what is wrong with the options
    budget = parse_budget(options.budget)
    trio.run(_Chat(options, budget).run)


@dataclass(slots=True)
class _Chat:
    options: ChatOptions
    budget: MicroCyx
    lines: InputLines = field(default_factory=InputLines)
    talks: list[Conversation] = field(default_factory=list)  # one for each contract; the last one goes on
    unanswered: str | None = None  # a prompt whose worker left
    answering: bool = False

    async def run(self) -> None:
        """From joining the network to what it has cost."""
        from rich.console import Console

        from ...client.asking import ADDED_FOUND_WITHIN_S, FOUND_WITHIN_S, find_model
        from ...client.local.models import is_model_registered
        from ..submit.render import JobView

        opened, _ = self.options.join()
        within_s = (
            ADDED_FOUND_WITHIN_S
            if is_model_registered(self.options.profile.home, self.options.model)
            else FOUND_WITHIN_S
        )
        async with opened(JobView(Console(stderr=True)).observe) as service, trio.open_nursery() as nursery:
            served = await find_model(service, self.options.model, only=self.options.node, within_s=within_s)
            await nursery.start(self._hear_interrupts, service)
            history = ChatHistory(self.options.system, served.context, self.options.num_predict)
            click.echo(NOT_VERIFIED_NOTE, err=True)
            try:
                while not await self._under_one_contract(service, served, history):
                    click.echo("looking for another worker", err=True)
            finally:
                if self.talks:
                    self._say_cost()
            nursery.cancel_scope.cancel()

    async def _under_one_contract(self, service: BuyerService, served: ModelProviders, history: ChatHistory) -> bool:
        """Whether the person has nothing more to ask. A worker that is asked nothing for a while gives its place away,
        and may fail: then another one is asked the same."""
        from ...client.asking import conversation_with

        left = max(1, self.budget - self._cost()) if self.budget else 0
        async with service.converse(conversation_with(served, MicroCyx(left))) as talk:
            self.talks.append(talk)
            try:
                await self._converse(talk, history)
            except TransientError as error:
                if sum(not one.usage.number for one in self.talks) == WORKERS_IN_VAIN_MAX:
                    raise
                click.echo(plain_lines(str(error)), err=True)
                return False
        return True

    async def _converse(self, talk: Conversation, history: ChatHistory) -> None:
        while True:
            try:
                self.unanswered = prompt = self.unanswered or await self.lines.next()
                if prompt is None:
                    return
                task = self.options.task(prompt, history.before(prompt))
                self.answering = True
                answer = await talk.ask(task, lambda text: click.echo(plain_lines(text), nl=False))
            except LocalError as error:
                self.unanswered = None
                if not self.lines.is_person:
                    raise
                click.echo(f"error: {plain_lines(str(error))}", err=True)
            else:
                click.echo()
                self.unanswered = None
                history.add(prompt, answer.text)
            finally:
                self.answering = False

    async def _hear_interrupts(self, service: BuyerService, task_status: Any) -> None:
        """Ctrl-C: of the sale, of an answer, never of the conversation."""
        with trio.open_signal_receiver(signal.SIGINT) as signals:
            task_status.started()
            async for _ in signals:
                if not self.talks or self.answering:
                    with suppress(CyxError):  # who cannot be told is gone, which is heard elsewhere
                        await (self.talks[-1].stop() if self.talks else service.cancel())
                else:
                    click.echo(f"\n{END_OF_INPUT} ends the conversation", err=True)
                    self.lines.invite()

    def _cost(self) -> int:
        from ...protocol.contract.money import earned

        return sum(earned(talk.contract.terms, talk.usage.units) for talk in self.talks)

    def _say_cost(self) -> None:
        answers = sum(talk.usage.number for talk in self.talks)
        click.echo(f"\n{answers} response{'s' * (answers != 1)} for {format_cyx(self._cost())} CYX", err=True)
