"""`cyxnode chat`: an interactive conversation with a model, with streamed responses."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

import click
import trio
from msgspec import UNSET, structs

from .....cli.options.display import current_display
from .....cli.options.seeding import IN_HOME, seed_options
from .....cli.options.settings import bundled, faucet_option, profile_options
from .....cli.submit.options import BuyerOptions, node_option
from .....cli.submit.prices import parse_budget
from .....cli.submit.startup import pausing_collector
from .....common.options import Heading, option
from .....common.text import plain_lines
from .....protocol.errors import CyxError, PromptError
from .....protocol.inference import Image, InferTask, Turn
from .....protocol.language_model import check_task
from .....protocol.limits.compute import PREDICT_MAX
from .....protocol.units import MicroCyx, base58, format_cyx
from .....scheduler.buyer.auction.sellers import Sellers
from .....scheduler.buyer.terms import JobTerms
from ..generation import generation_options
from ..prompts import is_model_name, make_task, parse_model
from .history import ChatHistory, without_oldest
from .output import ResponsePrinter
from .terminal import END_OF_INPUT, InputLines

if TYPE_CHECKING:
    from .....scheduler.buyer.service import BuyerService
    from ...conversations.buyer import Conversation
    from ...router.providers import HostedModel, ModelProviders
    from ...router.response_stream import ResponseStream
    from ...router.router import Router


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
    with pausing_collector():
        from .....client import compose  # noqa: F401 -- `join` would import it while the collector runs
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
    history: ChatHistory = field(default_factory=ChatHistory)
    conversations: list[Conversation] = field(default_factory=list)  # one for each contract, and the current one last
    started_at: float = 0.0  # The times in the log count from here.
    _stream: ResponseStream | None = None  # the response in progress, or the wait for the first contract
    _context: int = 0  # of the current worker, in tokens
    _contract_price: int = 0  # of the current contract, or the median price of its units if that is higher
    _cpu_notice: str = ""  # the one that was shown last

    async def run(self, model: str | HostedModel) -> None:
        """Join the network, and chat until the input ends."""
        from .....cli.submit.render import JobView
        from .....client.requester.session import JobSession
        from .....scheduler.wire.supervision import plain_nursery
        from ...buyer.chat.naming import resolve_model

        self.started_at = trio.current_time()
        open_buyer, folder = self.options.join()
        async with open_buyer(JobView(start_s=self.started_at).observe) as service, plain_nursery() as nursery:
            training_view = JobView(start_s=self.started_at)
            session = JobSession(service, nursery, folder, training_view.observe)
            sellers = await service.resolve(self.options.node)
            async with training_view.live_display():
                resolved_model = await resolve_model(session, model, sellers)
            await nursery.start(self._handle_interrupts)
            await self.converse(service, resolved_model, sellers)
            nursery.cancel_scope.cancel()

    async def converse(self, service: BuyerService, model: ModelProviders | HostedModel, sellers: Sellers) -> None:
        """Buy a contract before the first prompt, answer all prompts, and print a summary."""
        from ...router.exchange import RequestCancelled
        from ...router.providers import HostedModel
        from ...router.router import open_router

        async def ask_nothing(providers: ModelProviders, conversation: Conversation) -> None:
            pass

        if isinstance(model, HostedModel):
            model = replace(model, is_sequential=True)
        self.history.system = self.options.system
        try:
            async with open_router(service, JobTerms(budget=self.budget)) as router:
                providers = await router.providers_of(model, sellers)
                with self._streaming(ResponsePrinter()) as stream:
                    await router.run(providers, self.options.task("?", images=self.images), ask_nothing, stream)
                while await self._next_turn(router, providers):
                    # The first prompt may need a larger contract, so only its contract can be a pipe's limit.
                    if not (router.connector.budget.limit or self.lines.is_interactive):
                        router.connector.budget.limit = self._contract_price
        except RequestCancelled:
            raise KeyboardInterrupt from None
        finally:
            if self.conversations:
                self._print_summary()

    async def _next_turn(self, router: Router, providers: ModelProviders) -> bool:
        """Answer the next prompt, and return False if the input has ended. At a terminal, an error ends only a turn."""
        prompt = None
        try:
            if (prompt := await self._next_prompt()) is None:
                return False
            await self._respond(router, providers, prompt)
        except CyxError as error:
            if not self.lines.is_interactive:
                raise
            click.echo(f"error: {plain_lines(str(error))}", err=True)
        if prompt is not None:
            self.images = ()
        return True

    async def _respond(self, router: Router, providers: ModelProviders, prompt: str) -> None:
        """Print the response to a prompt, with fewer turns after each overflow. A refused prompt is free."""
        printer = ResponsePrinter()
        turns = self.history.turns_before(prompt, self.images)
        while True:
            try:
                with self._streaming(printer) as stream:
                    response = await router.answer(providers, self.options.task(prompt, turns, self.images), stream)
                break
            except PromptError as error:
                if not (error.is_too_long and turns):
                    raise
                turns = without_oldest(turns)
        limit = "--num-predict" if self.options.num_predict else "the budget; a higher --budget allows more"
        printer.finish("context" if response.generated_tokens >= self._context else response.outcome, limit)
        if response.details.cpu_notice not in ("", self._cpu_notice):
            click.echo(f"(this node is slow: {response.details.cpu_notice})", err=True)
        self._cpu_notice = response.details.cpu_notice
        printer.dropped(self.history.add(turns, prompt, response.text, self.images))

    @contextmanager
    def _streaming(self, printer: ResponsePrinter) -> Iterator[ResponseStream]:
        """Open a stream that prints its response and what it waits for, and that Ctrl-C stops."""
        from ...buyer.chat.loading import showing_loading
        from ...router.response_stream import ResponseStream

        self._stream = ResponseStream(
            printer.text,
            on_reasoning=printer.reasoning,
            on_status=printer.status,
            on_failure=printer.failure,
            on_connect=self._note_contract,
        )
        try:
            with showing_loading(self._stream, self.started_at) as stream:
                yield stream
        finally:
            self._stream = None

    def _note_contract(self, providers: ModelProviders, conversation: Conversation) -> None:
        if not self.conversations or self.conversations[-1] is not conversation:
            self.conversations.append(conversation)
            self._context = providers.context
            terms = conversation.contract.terms
            self._contract_price = max(terms.price, providers.cost(terms.units))
            quantisation = providers.quantisation_on(conversation.contract.worker)
            click.echo(f"quantisation {quantisation}, context of {providers.context:,} tokens", err=True)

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

    async def _handle_interrupts(self, task_status: Any) -> None:
        """Handle Ctrl-C, which cancels the loading, the auction or a response, but does not end the conversation."""
        with trio.open_signal_receiver(signal.SIGINT) as signals:
            task_status.started()
            async for _ in signals:
                if self._stream is not None:
                    self._stream.stop_requested.set()
                elif self.conversations:
                    click.echo(f"\n{END_OF_INPUT} ends the conversation", err=True)
                    self.lines.show_prompt()
                else:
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
