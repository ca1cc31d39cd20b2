"""`cyxnode chat`: an interactive conversation with a model, with streamed responses."""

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
from ...protocol.units import MicroCyx, format_cyx
from ...scheduler.buyer.auction.sellers import Sellers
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

FAILED_WORKERS_MAX = 3
"""The chat gives up after this many workers have failed without giving any response."""
NOT_VERIFIED_NOTE = "not verified: no juror checks a chat's responses; `cyxnode submit infer` asks for a jury"


@dataclass(frozen=True, slots=True)
class ChatOptions(BuyerOptions):
    """The options of `cyxnode chat`."""

    model: str
    node: Sellers
    system: str
    temperature: str
    top_k: int
    num_predict: int
    seed: int

    def task(self, prompt: str, turns: tuple[Turn, ...] = ()) -> InferTask:
        """Return the inference task for `prompt`, with the earlier `turns` and the sampling options."""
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
    help="Maximum price of the whole conversation, over all its workers, in CYX (default: ten minutes of generation).",
    group=Heading.PRICE,
)
@node_option
@faucet_option
@bundled("options", ChatOptions)
def chat(options: ChatOptions) -> None:
    """Chat with a model on the network, one prompt per line. Ctrl-C stops a response and Ctrl-D ends the
    conversation. The worker can read the conversation, and jurors do not verify the responses."""
    parse_model(options.model)
    options.task("?")  # Validate the sampling options before joining the network.
    budget = parse_budget(options.budget)
    trio.run(_Chat(options, budget).run)


@dataclass(slots=True)
class _Chat:
    options: ChatOptions
    budget: MicroCyx
    lines: InputLines = field(default_factory=InputLines)
    # There is one conversation per contract, and the last is the current one.
    conversations: list[Conversation] = field(default_factory=list)
    pending_prompt: str | None = None  # The prompt to send again if its worker fails.
    answering: bool = False

    async def run(self) -> None:
        """Join the network, chat until the input ends, and print the cost."""
        from rich.console import Console

        from ...client.asking import FIND_REGISTERED_TIMEOUT_S, FIND_TIMEOUT_S, find_model
        from ...client.local.models import is_model_registered
        from ..submit.render import JobView

        open_buyer, _ = self.options.join()
        timeout_s = (
            FIND_REGISTERED_TIMEOUT_S
            if is_model_registered(self.options.profile.home, self.options.model)
            else FIND_TIMEOUT_S
        )
        async with open_buyer(JobView(Console(stderr=True)).observe) as service, trio.open_nursery() as nursery:
            sellers = await service.resolve(self.options.node)
            providers = await find_model(service, self.options.model, only=sellers.only, within_s=timeout_s)
            await nursery.start(self._handle_interrupts, service)
            history = ChatHistory(self.options.system, providers.context, self.options.num_predict)
            click.echo(NOT_VERIFIED_NOTE, err=True)
            try:
                while not await self._chat_with_worker(service, providers, history):
                    click.echo("looking for another worker", err=True)
            finally:
                if self.conversations:
                    self._print_cost()
            nursery.cancel_scope.cancel()

    async def _chat_with_worker(self, service: BuyerService, providers: ModelProviders, history: ChatHistory) -> bool:
        """Chat with one worker.

        Returns True when the input ends, and False if another worker is needed, because this one failed or closed an
        idle contract. An unanswered prompt is then sent to the next worker.
        """
        from ...client.asking import conversation_request

        remaining_budget = max(1, self.budget - self._cost()) if self.budget else 0
        async with service.converse(conversation_request(providers, MicroCyx(remaining_budget))) as conversation:
            self.conversations.append(conversation)
            try:
                await self._converse(conversation, history)
            except TransientError as error:
                if sum(not attempt.usage.number for attempt in self.conversations) == FAILED_WORKERS_MAX:
                    raise
                click.echo(plain_lines(str(error)), err=True)
                return False
        return True

    async def _converse(self, conversation: Conversation, history: ChatHistory) -> None:
        while True:
            try:
                self.pending_prompt = prompt = self.pending_prompt or await self.lines.next()
                if prompt is None:
                    return
                task = self.options.task(prompt, history.turns_before(prompt))
                self.answering = True
                answer = await conversation.ask(task, lambda text: click.echo(plain_lines(text), nl=False))
            except LocalError as error:
                self.pending_prompt = None
                if not self.lines.is_interactive:
                    raise
                click.echo(f"error: {plain_lines(str(error))}", err=True)
            else:
                click.echo()
                self.pending_prompt = None
                history.add(prompt, answer.text)
            finally:
                self.answering = False

    async def _handle_interrupts(self, service: BuyerService, task_status: Any) -> None:
        """Handle Ctrl-C, which cancels the auction or the current response but does not end the conversation."""
        with trio.open_signal_receiver(signal.SIGINT) as signals:
            task_status.started()
            async for _ in signals:
                if not self.conversations or self.answering:
                    with suppress(CyxError):  # If the worker is unreachable, the pending request reports that.
                        await (self.conversations[-1].stop() if self.conversations else service.cancel())
                else:
                    click.echo(f"\n{END_OF_INPUT} ends the conversation", err=True)
                    self.lines.show_prompt()

    def _cost(self) -> int:
        from ...protocol.contract.money import earned

        return sum(earned(conversation.contract.terms, conversation.usage.units) for conversation in self.conversations)

    def _print_cost(self) -> None:
        answers = sum(conversation.usage.number for conversation in self.conversations)
        click.echo(f"\n{answers} response{'s' * (answers != 1)} for {format_cyx(self._cost())} CYX", err=True)
