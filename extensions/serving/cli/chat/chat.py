"""`cyxnode chat`: an interactive conversation with a model, with streamed responses."""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import click
import trio
from msgspec import UNSET, structs

from .....cli.options.display import current_display
from .....cli.options.seeding import IN_HOME, seed_options
from .....cli.options.settings import bundled, faucet_option, profile_options
from .....cli.submit.options import BuyerOptions, node_option
from .....cli.submit.prices import parse_budget
from .....client.limits import FAILED_WORKERS_MAX
from .....common.options import Heading, option
from .....common.text import plain_lines
from .....protocol.errors import CyxError, LocalError, PromptError, TransientError
from .....protocol.inference import Image, InferTask, Turn, max_billable_tokens
from .....protocol.language_model import check_task
from .....protocol.limits.compute import PREDICT_MAX
from .....protocol.units import MicroCyx, base58, format_cyx
from .....scheduler.buyer.auction.sellers import Sellers
from ..generation import generation_options
from ..prompts import is_model_name, make_task, parse_model
from .history import ChatHistory, without_oldest
from .output import ResponsePrinter
from .terminal import END_OF_INPUT, InputLines

if TYPE_CHECKING:
    from .....scheduler.buyer.service import BuyerService
    from ...buyer.chat.connecting import ChatConnector
    from ...conversations.buyer import Conversation
    from ...router.providers import HostedModel, ModelProviders


@dataclass(frozen=True, slots=True)
class ChatOptions(BuyerOptions):
    """The options of `cyxnode chat`."""

    model: str
    node: Sellers
    system: str
    temperature: str
    top_k: int
    num_predict: int | None
    seed: int
    image: tuple[str, ...] = ()
    think: bool | None = None

    def task(self, prompt: str, turns: tuple[Turn, ...] = (), images: tuple[Image, ...] = ()) -> InferTask:
        """Return the inference task for `prompt`, with the earlier `turns` and the sampling options."""
        sampling = {"top_k": self.top_k, "num_predict": self.num_predict or PREDICT_MAX, "seed": self.seed}
        task = make_task((prompt,), system=self.system, temperature=self.temperature, stop=(), **sampling)
        task = structs.replace(task, thinking=UNSET if self.think is None else self.think)
        task = task.with_dialogue((*turns, Turn("user", prompt, images=images or UNSET)))
        check_task(task)
        return task


@click.command("chat")
@click.option(
    "--model",
    required=True,
    help="An adapter's folder, a fine-tuning's id or run name, a model that `cyxnode market models` lists, or on a "
    "network with a member list OWNER/NAME or hf.co/OWNER/NAME:TAG on Hugging Face. A folder or job may end in "
    ":checkpoint-STEP or :base.",
)
@generation_options(num_predict=None)
@option(
    "--image",
    metavar="FILE",
    multiple=True,
    help="Image for the first prompt. At a terminal, the line /image FILE attaches one to the next prompt.",
    group=Heading.GENERATION,
)
@option(
    "--think/--no-think",
    default=None,
    help="Switch a model's reasoning on or off. It is printed to standard error.",
    group=Heading.GENERATION,
)
@profile_options("requester")
@seed_options(IN_HOME)
@option(
    "--budget",
    default=None,
    help="Maximum price of the whole conversation, over all its workers, in CYX (default: no limit at a terminal, "
    "and for piped prompts ten minutes of generation, or two responses of full length).",
    group=Heading.PRICE,
)
@node_option
@faucet_option
@bundled("options", ChatOptions)
def chat(options: ChatOptions) -> None:
    """Chat with a model or your adapter on the network, one prompt per line. Ctrl-C stops a response and Ctrl-D
    ends the conversation. The worker can read the conversation, and jurors do not verify the responses."""
    from .....client.requester.job_index import open_job_index
    from ...buyer.chat.images import read_image
    from ...buyer.chat.job_adapter import AdapterName
    from ...buyer.chat.naming import is_path, read_folder

    images = tuple(map(read_image, options.image))
    options.task("?", images=images)  # Validate all that is possible before joining the network.
    budget = parse_budget(options.budget)
    model = read_folder(options.model) if is_path(options.model) else options.model
    source = AdapterName.parse(options.model).source
    if isinstance(model, str) and not is_model_name(model) and not os.path.exists(source):
        with open_job_index(options.profile.home, options.profile.name) as job_index:
            if job_index.lookup(source, whole_run=True) is None:
                parse_model(model)
    trio.run(_Chat(options, budget, images=images).run, model)


@dataclass(slots=True)
class _Chat:
    options: ChatOptions
    budget: MicroCyx
    lines: InputLines = field(default_factory=InputLines)
    images: tuple[Image, ...] = ()  # They go with the next prompt.
    # There is one conversation per contract, and the last is the current one.
    conversations: list[Conversation] = field(default_factory=list)
    pending_prompt: str | None = None  # The prompt to send again if its worker fails.
    answering: bool = False
    is_connected: bool = False

    async def run(self, model: str | HostedModel) -> None:
        """Join the network, chat until the input ends, and print a summary."""
        from .....cli.submit.render import JobView
        from .....client.requester.session import JobSession
        from .....scheduler.wire.supervision import plain_nursery
        from ...buyer.chat.connecting import ChatConnector
        from ...buyer.chat.naming import resolve_model

        open_buyer, folder = self.options.join()
        async with open_buyer(JobView().observe) as service, plain_nursery() as nursery:
            training_view = JobView()
            session = JobSession(service, nursery, folder, training_view.observe)
            sellers = await service.resolve(self.options.node)
            async with training_view.live_display():
                connector = ChatConnector(service, await resolve_model(session, model, sellers), sellers)
            await nursery.start(self._handle_interrupts, service)
            history = ChatHistory(self.options.system)
            try:
                while not await self._chat_with_worker(connector, history):
                    click.echo("looking for another worker", err=True)
            finally:
                if self.conversations:
                    self._print_summary()
            nursery.cancel_scope.cancel()

    async def _chat_with_worker(self, connector: ChatConnector, history: ChatHistory) -> bool:
        """Chat with one worker.

        Returns True when the input ends, and False if another contract is needed, because this one is used up, or its
        worker has failed or closed it. An unanswered prompt is then sent to the next worker.
        """
        remaining_budget = MicroCyx(max(1, self.budget - self._cost()) if self.budget else 0)
        prompt = self.pending_prompt or "?"
        task = self.options.task(prompt, history.turns_before(prompt, self.images), self.images)
        async with connector.connect(remaining_budget, task) as (providers, conversation):
            self.conversations.append(conversation)
            quantisation = providers.quantisation_on(conversation.contract.worker)
            click.echo(f"quantisation {quantisation}, context of {providers.context:,} tokens", err=True)
            self.is_connected = True
            try:
                return await self._converse(connector, providers, history)
            except TransientError as error:
                if sum(not attempt.usage.number for attempt in self.conversations) >= FAILED_WORKERS_MAX:
                    raise
                connector.record_failure(conversation.contract.worker, error)
                click.echo(plain_lines(str(error)), err=True)
                return False
            finally:
                self.is_connected = False

    async def _converse(self, connector: ChatConnector, providers: ModelProviders, history: ChatHistory) -> bool:
        """Answer prompts. Returns True when the input ends, and False if the next prompt needs a new contract."""
        while True:
            is_new_prompt = self.pending_prompt is None
            try:
                self.pending_prompt = prompt = self.pending_prompt or await self._next_prompt()
                if prompt is None:
                    return True
                turns = history.turns_before(prompt, self.images)
                task = await connector.fitted(providers, self.budget, self.options.task(prompt, turns, self.images))
                if is_new_prompt and not self.conversations[-1].usage.covers(task) and self._may_renew(providers, task):
                    return False
                self.answering = True
                await self._respond(providers, history, prompt, turns)
            except LocalError as error:
                if not self.lines.is_interactive:
                    raise
                click.echo(f"error: {plain_lines(str(error))}", err=True)
            finally:
                self.answering = False
            if self.pending_prompt is not None:
                self.images = ()
            self.pending_prompt = None

    async def _respond(
        self, providers: ModelProviders, history: ChatHistory, prompt: str, turns: tuple[Turn, ...]
    ) -> None:
        """Print the response to a prompt, with fewer `turns` after each overflow. A refused prompt is free."""
        from ...router.output_limit import within_units

        conversation = self.conversations[-1]
        printer = ResponsePrinter()
        shown_notice = conversation.cpu_notice
        while True:
            task = providers.fitted(self.options.task(prompt, turns, self.images))
            if self.options.num_predict is None:
                task = within_units(task, conversation.usage.units_left)
            try:
                answer = await conversation.ask(
                    task, printer.text, on_reasoning=printer.reasoning, on_status=printer.status
                )
                break
            except PromptError as error:
                if not (error.is_too_long and turns):
                    raise
                turns = without_oldest(turns)
        limit = "--num-predict" if self.options.num_predict else "the budget; a higher --budget allows more"
        printer.finish("context" if answer.generated_tokens >= providers.context else answer.outcome, limit)
        if conversation.cpu_notice not in ("", shown_notice):
            click.echo(f"(this node is slow: {conversation.cpu_notice})", err=True)
        printer.dropped(history.add(turns, prompt, answer.text, self.images))

    def _may_renew(self, providers: ModelProviders, task: InferTask) -> bool:
        """Return whether to buy another contract for `task`. Piped prompts without a budget get only one."""
        if self.budget:
            units = max_billable_tokens(task)
            if self.options.num_predict is None:  # A shorter response will do, but the new contract must be worth it.
                units = min(units, 2 * self.conversations[-1].usage.units_left)
            return providers.cost(units) <= self.budget - self._cost()
        return self.lines.is_interactive or not any(conversation.usage.number for conversation in self.conversations)

    async def _next_prompt(self) -> str | None:
        """Return the next prompt, after attaching the image of each `/image FILE` that is typed before it.

        Piped text is never a command, since it could then send any image of this machine to a worker.
        """
        from ...buyer.chat.images import read_image

        while (line := await self.lines.next()) is not None:
            command, _, argument = line.partition(" ")
            if command != "/image" or not self.lines.is_interactive:
                break
            self.images += (read_image(argument.strip().strip("'\"")),)
            click.echo("the image goes with your next prompt", err=True)
        return line

    async def _handle_interrupts(self, service: BuyerService, task_status: Any) -> None:
        """Handle Ctrl-C, which cancels the loading, the auction or a response, but does not end the conversation."""
        with trio.open_signal_receiver(signal.SIGINT) as signals:
            task_status.started()
            async for _ in signals:
                if self.answering:
                    with suppress(CyxError):  # If the worker is unreachable, the pending request reports that.
                        await self.conversations[-1].stop()
                elif self.is_connected:
                    click.echo(f"\n{END_OF_INPUT} ends the conversation", err=True)
                    self.lines.show_prompt()
                elif not await service.cancel_conversations():
                    raise KeyboardInterrupt

    def _cost(self) -> int:
        from .....protocol.contract.money import earned

        return sum(earned(conversation.contract.terms, conversation.usage.units) for conversation in self.conversations)

    def _print_summary(self) -> None:
        answers = sum(conversation.usage.number for conversation in self.conversations)
        display = current_display()
        workers = display.names(base58(conversation.contract.worker) for conversation in self.conversations)
        ending = f"for {format_cyx(self._cost())} CYX" if display.shows_prices else f"from {workers}"
        click.echo(f"\n{answers} response{'s' * (answers != 1)} {ending}", err=True)
