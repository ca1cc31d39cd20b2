"""A whole deployment: checks, the program, the mint, Config, old contracts and the upgrade authority, in that order.

Each step first reads what the chain already holds. The same plan therefore resumes after an interruption, and after an
outage of the RPC server it is simply run again.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

import trio
from solders.keypair import Keypair

from ...protocol.contract.accounts import Config
from ...protocol.errors import ChainUnreachable, LocalError, RpcRefused, TransactionUnknown
from ...protocol.units import MicroCyx, NodeId, base58
from ..client.rpc import Rpc, TransactionFault
from .conversion import convert_contracts
from .deploy import (
    Cost,
    ProgressCallback,
    buffer_key,
    deployment_cost,
    give_up_authority,
    install_or_upgrade,
    program_data,
    verify_program,
    wait_for_slot_after,
)
from .founding import initialisation_cost, initialise_program, read_config, require_mint, require_same_terms
from .mint import ensure_mint, freeze_authority, mint_cost, mint_key
from .waits import measure_slot_ms, require_same_waits, waits_at

STALLED_MAX_S = 300.0
RETRY_PAUSE_S = 5.0


@dataclass(frozen=True, slots=True)
class NetworkTerms:
    """The settings for Config. Without a `mint`, one is created and `supply` goes to the payer."""

    mint: bytes | None
    treasury: NodeId
    place_stake: MicroCyx
    supply: MicroCyx = MicroCyx(0)  # noqa: RUF009 - an integer
    waits_s: Mapping[str, int] = field(default_factory=dict)  # overrides, by field name of Waits
    slot_ms: int | None = None  # converts `waits_s` to slots; None uses the measured slot time
    deposit_divisor: int | None = None  # None: the default, or that of a network that exists


@dataclass(frozen=True, slots=True)
class DeploymentPlan:
    """The state that a deployment brings about. Without `terms`, Config is left as it is."""

    payer: Keypair
    program: Keypair
    elf: bytes
    terms: NetworkTerms | None = None
    upgrade: bool = False
    final: bool = False


@dataclass(frozen=True, slots=True)
class DeploymentResult:
    """The state on the chain afterwards. `transactions` counts the last attempt's uploads and conversions."""

    transactions: int
    upgrade_authority: bytes | None
    config: Config | None
    initialised_now: bool
    freeze_authority: bytes | None


async def deploy_network(
    rpc: Rpc,
    plan: DeploymentPlan,
    *,
    warn: Callable[[str], None],
    progress: ProgressCallback = lambda uploaded, total: None,
) -> DeploymentResult:
    """Carry `plan` out. A plan that cannot succeed raises LocalError before anything is paid.

    An outage is waited out, and raised as ChainUnreachable once no chunk has landed for STALLED_MAX_S.
    """
    existing = await read_config(rpc, plan.program.pubkey())
    config, freeze_key = await _check(rpc, plan, existing, warn)
    if freeze_key is not None:
        warn(
            f"the mint has the freeze authority {base58(freeze_key)}, which can freeze the program's vault and with it "
            "every balance and stake (fix: use a mint without one, or have its holder remove it)"
        )
    chunks = 0
    progressed_at = trio.current_time()
    rejected_before = False

    def note_progress(uploaded_count: int, total_count: int) -> None:
        nonlocal chunks, progressed_at
        if uploaded_count > chunks:
            chunks = uploaded_count
            progressed_at = trio.current_time()
        progress(uploaded_count, total_count)

    while True:
        try:
            transaction_count, authority = await _apply(rpc, plan, config, note_progress, warn)
        except ChainUnreachable as error:
            if trio.current_time() - progressed_at > STALLED_MAX_S:
                raise
            rejected_before = False
            # TransactionUnknown's own message would tell the user not to repeat the payment.
            cause = "a transaction is not confirmed yet" if isinstance(error, TransactionUnknown) else error
            warn(f"{cause}; resuming from the on-chain state")
        except TransactionFault:
            # A transaction of an interrupted attempt may have landed after the step read the chain.
            if rejected_before:
                raise
            rejected_before = True
        else:
            return DeploymentResult(
                transaction_count, authority, config, config is not None and existing is None, freeze_key
            )
        await trio.sleep(RETRY_PAUSE_S)


async def remaining_cost(rpc: Rpc, plan: DeploymentPlan) -> Cost:
    """Return the maximum cost of the remaining steps, together with the payer's balance."""
    payer = plan.payer.pubkey()
    program = plan.program.pubkey()
    deployment = await program_data(rpc, program)
    buffer = buffer_key(plan.payer, program, plan.elf).pubkey()
    upload = await deployment_cost(rpc, payer, buffer, plan.elf, deployment)
    later_cost = await _cost_after_upload(rpc, plan)
    if deployment is not None and deployment.holds(plan.elf):
        return Cost(later_cost and later_cost + await rpc.rent(0), upload.balance)
    return Cost(upload.needed + later_cost, upload.balance)


async def _cost_after_upload(rpc: Rpc, plan: DeploymentPlan) -> int:
    if plan.terms is None or await read_config(rpc, plan.program.pubkey()) is not None:
        return 0
    return await initialisation_cost(rpc) + (await mint_cost(rpc) if plan.terms.mint is None else 0)


async def _check(
    rpc: Rpc, plan: DeploymentPlan, existing: Config | None, warn: Callable[[str], None]
) -> tuple[Config | None, bytes | None]:
    """Validate the plan, and return the Config that the program will have and its mint's freeze authority."""
    terms = plan.terms
    program = plan.program.pubkey()
    config = existing
    if terms is not None:
        if terms.mint is not None:
            await require_mint(rpc, terms.mint)
        mint = terms.mint or bytes(mint_key(plan.payer, program).pubkey())
        slot_ms = terms.slot_ms or await measure_slot_ms(rpc, warn)
        waits = waits_at(slot_ms, terms.waits_s)
        config = Config(mint, terms.treasury, await rpc.genesis_hash(), terms.place_stake, waits)
        if existing is not None:
            require_same_waits(existing.waits, slot_ms, terms.waits_s)
            config = replace(config, waits=existing.waits, deposit_divisor=existing.deposit_divisor)
        config = replace(config, deposit_divisor=terms.deposit_divisor or config.deposit_divisor)
        if existing is not None:
            require_same_terms(program, existing, config)
    elif plan.final and existing is None:
        fix = "add --initialise: only the upgrade authority can initialise, and it is about to be revoked"
        raise LocalError("the Solana program is not initialised", field="final", fix=fix)
    return config, await freeze_authority(rpc, config.mint) if config else None


async def _apply(
    rpc: Rpc, plan: DeploymentPlan, config: Config | None, progress: ProgressCallback, warn: Callable[[str], None]
) -> tuple[int, bytes | None]:
    """Attempt all steps once. Returns the number of upload and conversion transactions, and the upgrade authority."""
    payer = plan.payer
    address = plan.program.pubkey()
    terms = plan.terms
    reserve = await _cost_after_upload(rpc, plan)
    transaction_count = await install_or_upgrade(
        rpc, payer, plan.program, plan.elf, upgrade=plan.upgrade, reserve=reserve, on_progress=progress
    )
    deployment = await verify_program(rpc, address, plan.elf)
    await wait_for_slot_after(rpc, deployment.slot)  # the program is callable from the next slot on
    if terms is not None and config is not None:
        if terms.mint is None:
            await ensure_mint(rpc, payer, mint_key(payer, address), terms.supply)
        await initialise_program(rpc, payer, address, config)
    if plan.upgrade and config is not None:
        try:
            transaction_count += await convert_contracts(rpc, payer, address, config)
        except RpcRefused as refusal:
            fix = "run this again with an --rpc that serves getProgramAccounts"
            warn(f"contracts of an earlier release cannot be listed, and stay unsettled: {refusal} (fix: {fix})")
    if plan.final and deployment.authority is not None:
        await give_up_authority(rpc, payer, address)
        return transaction_count, None
    return transaction_count, deployment.authority
