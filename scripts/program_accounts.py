"""Which accounts each instruction of the program takes, in order: the one table of the IDL.

A name, then `s` if it signs, `w` if it is written. What `MORE` names follows: as many accounts as the contract says. A
test compares the table with what the production encoders send.
"""

ACCOUNTS: dict[str, list[str]] = {
    "initialise": [
        "authority sw", "config w", "vault w", "treasury_purse w", "mint", "token_program", "system_program",
        "program_data",
    ],
    "deposit": ["payer sw", "purse w", "config", "funding w", "vault w", "token_program", "system_program"],
    "withdraw": ["owner sw", "purse w", "config", "destination w", "vault w", "token_program"],
    "stake": ["owner sw", "purse w", "config"],
    "check_in": ["owner sw", "purse w", "roll w", "config", "system_program"],
    "start": [
        "worker sw", "contract w", "requester_purse w", "worker_purse w", "config", "instructions_sysvar",
        "system_program",
    ],
    "claim": ["worker sw", "contract w", "roll"],
    "seat": ["contract w", "roll", "slot_hashes"],
    "redraw": ["party sw", "contract w", "roll", "config"],
    "judge": ["contract w", "config", "instructions_sysvar"],
    "accept": ["worker sw", "contract w", "config", "instructions_sysvar"],
    "object": ["requester sw", "contract w", "purse w", "roll"],
    "finish": ["contract w", "config", "requester_purse w", "worker_purse w", "treasury_purse w"],
    "judge_inconclusive": ["worker sw", "contract w", "config", "instructions_sysvar"],
    "vote": ["juror sw", "contract w", "config"],
    "withdraw_claim": ["worker sw", "contract w", "purse w"],
    "evict": ["contract w", "roll w", "config"],
    "cancel_awards": ["owner sw", "purse w"],
}  # fmt: skip

MORE: dict[str, tuple[str, bool]] = {
    "object": ("before a verdict: config and instructions_sysvar", False),
    "finish": ("the purse of each juror who carried the claim, then of each who signed the last verdict", True),
}
"""Further accounts and whether they are written."""
