"""Lists the accounts that each instruction of the Solana program takes, in order, for the IDL.

Each entry is a name, followed by `s` if the account signs and `w` if it is writable. A test compares the table with
what the production encoders send.
"""

_PAYMENT_ACCOUNTS = ["contract w", "config", "worker_purse w", "treasury_purse w"]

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
    "claim": ["worker sw", *_PAYMENT_ACCOUNTS, "roll"],
    "seat": ["contract w", "roll", "slot_hashes"],
    "judge": ["worker sw", *_PAYMENT_ACCOUNTS, "instructions_sysvar"],
    "accept": ["worker sw", *_PAYMENT_ACCOUNTS, "instructions_sysvar"],
    "notice": ["requester sw", "contract w"],
    "close": ["party sw", *_PAYMENT_ACCOUNTS, "requester_purse w"],
    "release": ["requester sw", "contract w", "requester_purse w"],
    "cancel_awards": ["owner sw", "purse w"],
    "convert": ["contract w", "config", "requester_purse w", "worker_purse w", "treasury_purse w"],
}  # fmt: skip

REMAINING_ACCOUNTS: dict[str, tuple[str, bool]] = {
    "judge": ("the purse of each juror who signed, in the order of the signatures", True),
    "convert": ("if the contract is approved, the purse of each juror who approved it", True),
}
"""For instructions with a variable number of further accounts: their description, and whether they are writable."""
