"""The steps of `make test-cluster`. Each runs the commands that a user would, and checks the outcome on the chain."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path

import trio
from cluster_funds import fund, top_up

from cyxnode.client.local.processes import last_error, open_child
from cyxnode.client.profile import identity, load_key
from cyxnode.ledger.client.ledger import LedgerClient
from cyxnode.ledger.client.rpc import FaucetRpc
from cyxnode.ledger.contracts.layout import CONTRACT_BYTES
from cyxnode.ledger.deployment.deploy import wait_for_slot_after
from cyxnode.ledger.deployment.founding import program_elf
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import Contract, OpenClaim, Terms
from cyxnode.protocol.contract.money import earned
from cyxnode.protocol.contract.statements import FLOAT32, acceptance_message, award_message, job_id
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import ChainRejected, CyxError, LocalError
from cyxnode.protocol.limits.shared import MICRO
from cyxnode.protocol.units import JobId, Lamports, MicroCyx, base58, format_cyx, format_sol

EXAMPLES = Path(__file__).resolve().parent.parent / "examples"
NODES = ("node1", "node2", "node3", "node4")
BUYER = "buyer"
TREASURY = "treasury"
CHEATER = NODES[-1]
MODEL = "tiny-lm"
PROMPT = "A harbour at "
PARTICIPANT_LAMPORTS = 50_000_000
PARTICIPANT_MICRO_CYX = 1_000 * MICRO
OTHER_COSTS_LAMPORTS = 50_000_000  # Config, the vault, the mint, token accounts and fees
NOTICE_PRICE = MicroCyx(3 * MICRO)
CLAIM_DIFFERS = 248  # error codes of the program
NOT_SEATED = 249
COMMAND_TIMEOUT_S = 900.0
SETTLEMENT_TIMEOUT_S = 120.0


class StepFailed(CyxError):
    """A command failed, or the chain does not show what it should."""


@dataclass(frozen=True, slots=True)
class Holdings:
    """A key's funds in micro-CYX. `liquid` is the sum of its wallet and its escrow balance."""

    liquid: int
    stake: int


@dataclass(slots=True)
class ClusterRun:
    """One run of the cluster test. `home` holds its keys and logs, and `stack` owns its processes."""

    url: str
    rpc: FaucetRpc
    payer_file: Path
    home: Path
    stack: AsyncExitStack
    report_progress: Callable[[str], None]

    def key(self, name: str) -> KeyPair:
        """Return a participant's key, which is created on first use."""
        return identity(self.home, name, None)[0]

    @property
    def ledger(self) -> LedgerClient:
        """A client of the run's program that signs as the payer."""
        return LedgerClient(self.rpc, load_key(self.payer_file), self.key("program").node_id)

    async def fund_payer(self) -> str:
        """Make sure that the payer can afford the run."""
        needed = (
            await self.rpc.rent(len(program_elf())) + (len(NODES) + 1) * PARTICIPANT_LAMPORTS + OTHER_COSTS_LAMPORTS
        )
        payer = load_key(self.payer_file).node_id
        await top_up(self.rpc, payer, needed, self.report_progress)
        return f"{base58(payer)} holds the {format_sol(needed)} SOL that a run needs"

    async def deploy(self) -> str:
        """Deploy the program, create the mint, and fund the nodes and the buyer."""
        program = self.key("program")
        treasury = self.key(TREASURY)
        keys = ("--payer", str(self.payer_file), "--program-key", str(self.home / "program" / "key.json"))
        terms = ("--create-mint", "--treasury", base58(treasury.node_id))
        deployment = json.loads(await self._command("deploy", "chain", "deploy", *keys, *terms, "--json"))
        participants = [self.key(name) for name in (*NODES, BUYER)]
        await self._wait_for_program()
        mint = (await self.ledger.config()).mint
        await fund(self.rpc, load_key(self.payer_file), mint, participants, PARTICIPANT_LAMPORTS, PARTICIPANT_MICRO_CYX)
        return (
            f"program {base58(program.node_id)}, {deployment['bytes']} bytes, SHA-256 {deployment['verified_sha256']}, "
            f"mint {deployment['mint']}"
        )

    async def _wait_for_program(self) -> None:
        """Wait until our own client sees the program. Another process has deployed it, and a server may lag behind."""
        with trio.move_on_after(SETTLEMENT_TIMEOUT_S):
            while True:
                try:
                    await self.ledger.config()
                except LocalError:  # If it lasts, the caller's own read reports it.
                    await trio.sleep(1)
                else:
                    return

    async def start_nodes(self) -> str:
        """Start a bootstrap node and the staked nodes, which find the cluster through the environment."""
        listen = ("--listen", "127.0.0.1:0")
        await self.stack.enter_async_context(open_child("bootstrap", ["bootstrap", "run", *listen], self.home))

        async def start(name: str) -> None:
            role = ("--decoys", "--rate", "0.04") if name == CHEATER else ()
            arguments = [
                "run",
                *listen,
                "--name",
                name,
                "--min-jurors",
                "3",
                "--stake",
                "500",
                "--hub",
                "none",
                *role,
            ]
            await self.stack.enter_async_context(open_child(name, arguments, self.home))

        async with trio.open_nursery() as nursery:
            for name in NODES:
                nursery.start_soon(start, name)
        stakes = [holdings.stake for name, holdings in (await self._holdings()).items() if name in NODES]
        _require(stakes == [500 * MICRO] * len(NODES), f"the nodes' stakes are {stakes} micro-CYX")
        return f"{len(NODES)} nodes staked 500 CYX each"

    async def train(self) -> str:
        """Buy the training of a small language model, and compare its receipt with the chain."""
        before = await self._holdings()
        job = str(EXAMPLES / "tiny_lm.py")
        outcome = json.loads(await self._command("train", "submit", "train", job, "--name", BUYER, "--json"))
        _require(outcome["outcome"] == "completed", f"the job ended as {outcome['outcome']}")
        await self._command(
            "verify",
            "receipt",
            "verify",
            outcome["receipt"],
            "--rpc",
            self.url,
            "--program",
            base58(self.ledger.program),
        )
        payments = json.loads(await trio.Path(outcome["receipt"]).read_text())["paid"]
        cost = payments["worker"] + payments["jurors"] + payments["treasury"]
        gains, stakes = await self._changes(before)
        _require(gains[BUYER] == -cost, f"the receipt says {cost} micro-CYX, and the buyer paid {-gains[BUYER]}")
        _require(
            gains[TREASURY] == payments["treasury"] and not any(stakes.values()), f"gains {gains}, stakes {stakes}"
        )
        await self._command("model", "models", "add", MODEL, "--torch", job, outcome["weights"], "--skip-test")
        return f"the buyer paid {format_cyx(cost)} CYX, as its receipt says, and the receipt verifies against the chain"

    async def converse(self) -> str:
        """Ask the trained model one question under a conversation contract."""
        before = await self._holdings()
        arguments = ("chat", "--model", MODEL, "--name", BUYER, "--num-predict", "32")
        answer = (await self._command("chat", *arguments, stdin=PROMPT + "\n")).strip()
        gains, stakes = await self._changes(before)
        _require(bool(answer), "the answer is empty")
        pay = max(gains[name] for name in NODES)
        _require(gains[BUYER] < 0 < pay and not any(stakes.values()), f"gains {gains}, stakes {stakes}")
        return f"{PROMPT!r} was continued with {answer!r} for {format_cyx(-gains[BUYER])} CYX"

    async def cheat(self) -> str:
        """Have one node train with the wrong learning rate, and see its claim fail."""
        before = await self._holdings()
        job = str(EXAMPLES / "digits.py")
        output = await self._command("cheat", "treasury", "decoy", job, "--worker", CHEATER, "--name", BUYER)
        gains, stakes = await self._changes(before)
        lost_stake = -stakes.pop(CHEATER)
        _require(lost_stake > 0 and gains[CHEATER] == 0, f"the cheater lost no deposit: {output.strip()}")
        _require(gains.pop(TREASURY) == lost_stake, f"the treasury did not get the deposit of {lost_stake} micro-CYX")
        _require(not any(stakes.values()) and not any(gains.values()), f"gains {gains}, stakes {stakes}")
        return f"the cheater's deposit of {format_cyx(lost_stake)} CYX went to the treasury; nobody else gained or lost"

    async def give_notice(self) -> str:
        """Exercise a second instalment and a notice, which the short jobs of the other steps never send.

        The payer acts as the worker, and the contract requires no jury.
        """
        worker = self.ledger
        buyer, started, balance = await self._start_contract(NOTICE_PRICE, min_jury=0)
        job = started.job
        await worker.submit(ix.Claim(job, 1, 1, b"1" * 32))
        await buyer.submit(ix.Notice(job))
        await worker.submit(ix.Claim(job, 2, 1, b"2" * 32))
        await worker.submit(ix.Close(job))
        contract = await buyer.contract(job)
        _require(contract is not None and contract.closed and contract.paid_units == 2, f"the contract is {contract}")
        await buyer.submit(ix.Release(job))
        after = await buyer.purse(buyer.signer)
        cost = balance - (after.balance if after else 0)
        _require(cost == earned(started.terms, 2), f"two of three instalments cost {cost} of {NOTICE_PRICE} micro-CYX")
        _require(await buyer.contract(job) is None, "the contract's account was not released")
        return f"two of three instalments were paid with {format_cyx(cost)} CYX, and the rest was refunded"

    async def draw_once(self) -> str:
        """Repeat a claim, pay claims by the buyer's signature, and close with one unpaid.

        The payer acts as the worker. Each unit costs one micro-CYX, so its claims need no deposit.
        """
        worker = self.ledger
        buyer, contract, _ = await self._start_contract(MicroCyx(3), min_jury=1)
        job = contract.job
        genesis = (await worker.config()).genesis

        def acceptance(units: int) -> ix.Accept:
            message = acceptance_message(genesis, worker.program, contract, units)
            return ix.Accept(job, units, self.key(BUYER).sign(message))

        first = await self._claim_and_seat(ix.Claim(job, 1, 1, b"1" * 32))
        await self._require_refusal(ix.Claim(job, 2, 1, b"2" * 32), CLAIM_DIFFERS)
        repeat = await self._claim_and_seat(ix.Claim(job, 2, 1, b"1" * 32))
        _require(repeat.seed == first.seed, "the repeated claim's steps were drawn again")
        await worker.submit(acceptance(1))
        await worker.submit(ix.Claim(job, 3, 1, b"3" * 32), acceptance(2))
        await worker.submit(ix.Claim(job, 4, 1, b"4" * 32))
        await self._require_refusal(ix.Claim(job, 5, 1, b"4" * 32), NOT_SEATED)
        await worker.submit(ix.Close(job))
        closed = await self._contract(job)
        outcome = closed.paid_units, closed.result, closed.unpaid_claim
        _require(outcome == (2, b"3" * 32, b"4" * 32), f"the contract is {closed}")
        await buyer.submit(ix.Release(job))
        return "a repeated claim kept its steps, the buyer accepted two claims, and the chain shows the unpaid one"

    async def _start_contract(self, price: MicroCyx, *, min_jury: int) -> tuple[LedgerClient, Contract, int]:
        """Start a contract of three instalments. Return the buyer's client, the contract and the balance before it."""
        worker_key = load_key(self.payer_file)
        buyer_key = self.key(BUYER)
        worker = self.ledger
        buyer = LedgerClient(self.rpc, buyer_key, self.ledger.program)
        await worker.submit(ix.Deposit(MicroCyx(0), Lamports(0)))
        await buyer.submit(ix.Deposit(price, Lamports(await self.rpc.rent(2 * CONTRACT_BYTES))))
        config = await buyer.config()
        before = await buyer.purse(buyer_key.node_id)
        assert before is not None
        terms = Terms(
            number=before.newest_number + 1,
            pool=FLOAT32,
            spec_hash=bytes(32),
            price=price,
            fee=MicroCyx(0),
            units=3,
            instalment=1,
            memory_mb=1,
            min_jury=min_jury,
            judging_slots=config.waits.judging,
            last_slot=await buyer.slot() + 1_000,
            work_price=price,
            work_slots=1_000,
            judged_mflop=0,
            fetch_mb=0,
        )
        award = buyer_key.sign(
            award_message(config.genesis, buyer.program, buyer_key.node_id, worker_key.node_id, terms)
        )
        job = job_id(buyer_key.node_id, terms.number)
        await worker.submit(ix.Start(buyer_key.node_id, terms, award))
        return buyer, await self._contract(job), before.balance

    async def _contract(self, job: JobId) -> Contract:
        if (contract := await self.ledger.contract(job)) is None:
            raise StepFailed(f"contract {base58(job)} is not on the chain")
        return contract

    async def _claim_and_seat(self, claim: ix.Claim) -> OpenClaim:
        await self.ledger.submit(claim)
        await wait_for_slot_after(self.rpc, await self.rpc.slot())
        await self.ledger.submit(ix.Seat(claim.job))
        seated = (await self._contract(claim.job)).claim
        if seated is None or not seated.jury:
            raise StepFailed(f"claim {claim.number} got no jury")
        return seated

    async def _require_refusal(self, claim: ix.Claim, code: int) -> None:
        try:
            await self.ledger.submit(claim)
        except ChainRejected as rejection:
            _require(rejection.code == code, f"claim {claim.number} was refused for another reason: {rejection}")
        else:
            raise StepFailed(f"claim {claim.number} was accepted, and should have failed with error {code}")

    async def _holdings(self) -> dict[str, Holdings]:
        ledger = self.ledger
        holdings = {}
        await ledger.config()

        async def read(name: str) -> None:
            owner = self.key(name).node_id
            wallet = await ledger.wallet(owner)
            purse = await ledger.purse(owner)
            holdings[name] = Holdings(wallet.micro_cyx + (purse.balance if purse else 0), purse.stake if purse else 0)

        async with trio.open_nursery() as nursery:  # the client merges concurrent reads into one call
            for name in (*NODES, BUYER, TREASURY):
                nursery.start_soon(read, name)
        return holdings

    async def _changes(self, before: dict[str, Holdings]) -> tuple[dict[str, int], dict[str, int]]:
        """Wait until the step's contracts are closed, and return the changes of each participant's funds and stake.

        An open contract holds money, so they are closed when the participants again hold the total of `before`.
        """
        with trio.move_on_after(SETTLEMENT_TIMEOUT_S):
            while True:
                after = await self._holdings()
                gains = {name: after[name].liquid - before[name].liquid for name in after}
                stakes = {name: after[name].stake - before[name].stake for name in after}
                if after != before and sum(gains.values()) + sum(stakes.values()) == 0:
                    return gains, stakes
                await trio.sleep(2)
        raise StepFailed(f"the chain shows no closed contract after {SETTLEMENT_TIMEOUT_S:.0f} s")

    async def _command(self, name: str, *arguments: str, stdin: str = "") -> str:
        """Run a cyxnode command, and return its standard output. Its standard error goes to NAME.log."""
        log = self.home / f"{name}.log"
        command = [sys.executable, "-m", "cyxnode.cli.main", *arguments]
        with log.open("wb") as sink, trio.move_on_after(COMMAND_TIMEOUT_S):
            process = await trio.run_process(
                command,
                stdin=stdin.encode(),
                capture_stdout=True,
                stderr=sink,
                check=False,
                env={**os.environ, "CYXNODE_HOME": str(self.home)},
            )
            error_line = last_error(log)
            _require(process.returncode == 0, f"cyxnode {arguments[0]} exited with {process.returncode}: {error_line}")
            return process.stdout.decode()
        raise StepFailed(f"cyxnode {arguments[0]} did not end within {COMMAND_TIMEOUT_S:.0f} s")


def _require(condition: bool, message: str) -> None:
    if not condition:
        raise StepFailed(message)
