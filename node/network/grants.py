"""Funds a member's key from the network's authority."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from ...client.profile import load_key
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import LocalError
from ...protocol.units import Lamports, MicroCyx, NodeId, base58, format_sol, parse_sol
from .state import NetworkFolder

if TYPE_CHECKING:
    from ...ledger.client.json_rpc import JsonRpc

GRANT_SOL_PRIVATE = "1"
GRANT_SOL_CLUSTER = "0.05"
GRANT_RESERVE_LAMPORTS = 3_100_000  # the fee, and rent for the authority and for a new token account


@dataclass(frozen=True, slots=True)
class Grant:
    """CYX that the authority mints for `receiver`, and SOL that the payer sends to it."""

    program: NodeId
    authority: KeyPair
    payer: KeyPair
    payer_name: str
    receiver: bytes
    micro_cyx: MicroCyx
    lamports: Lamports

    async def send(self, rpc: JsonRpc) -> str:
        """Send the transaction and return its signature. Raises LocalError if the payer lacks the SOL."""
        from solders.keypair import Keypair
        from solders.pubkey import Pubkey

        from ...ledger.client.ledger import LedgerClient
        from ...ledger.client.sender import send_and_confirm
        from ...ledger.deployment.grant import grant_instructions

        ledger = LedgerClient(rpc, self.authority, self.program)
        mint = Pubkey.from_bytes((await ledger.config()).mint)
        balance = (await ledger.wallet(self.payer.node_id)).lamports
        if self.lamports > balance - GRANT_RESERVE_LAMPORTS:
            fix = f"send SOL to {base58(self.payer.node_id)}, give --payer a funded key file, or grant less"
            raise LocalError(f"{self.payer_name} holds only {format_sol(balance)} SOL", field="sol", fix=fix)
        seeds = [self.payer.seed, self.authority.seed] if self.micro_cyx else [self.payer.seed]
        signers = [Keypair.from_seed(seed) for seed in dict.fromkeys(seeds)]
        instructions = grant_instructions(
            Pubkey(self.authority.node_id),
            mint,
            Pubkey(self.receiver),
            micro_cyx=self.micro_cyx,
            lamports=self.lamports,
            payer=signers[0].pubkey(),
        )
        return await send_and_confirm(rpc, instructions, signers)


def plan_grant(
    folder: NetworkFolder, receiver: bytes, micro_cyx: MicroCyx, lamports: Lamports | None, payer_file: Path | None
) -> Grant:
    """Load the keys for a grant. By default the authority pays, and the SOL depend on the kind of chain."""
    authority = folder.key("authority")
    payer = authority if payer_file is None else load_key(payer_file)
    if lamports is None:
        lamports = parse_sol(GRANT_SOL_CLUSTER if folder.require().cluster_rpc else GRANT_SOL_PRIVATE, field="sol")
    if not micro_cyx and not lamports:
        raise LocalError("there is nothing to grant", field="cyx", fix="give --cyx or --sol an amount above 0")
    payer_name = str(payer_file or "the authority")
    return Grant(folder.key("program").node_id, authority, payer, payer_name, receiver, micro_cyx, lamports)
