"""Lists the mutants that behave exactly like the Solana program, each with the reason why no test can kill it."""

_ABORTS = "a failed call aborts the whole transaction, and an account that was not created cannot be written"
_CLOCK = "the runtime always has a clock, so the system call cannot fail"
_OTHER_RENT = "both calls read the same rent parameters, so the other call reports the error"
_EQUAL = "both branches give the same result when the operands are equal"
_ZERO = "the memory beyond the end is zero, because the runtime zeroes the heap and the stack"
_LATER = "a registry entry beyond the claim's length is empty, or was registered after the claim"
_SEAT = "the next line rejects an index beyond the jury"
_LENGTH = "the length is never read, because the precompile has checked every offset against it"
_LOT = "no two registry entries draw the same random number"
_NOTHING = "an amount of zero transfers nothing"
_IN_USE = "an account in use has both an owner and data, so either check finds it"
_SHIFT = "a shift by 64 tests the newest job number, which is always used"
_SAME_META = "the previous call has set the same entry"

EQUIVALENT: dict[str, str] = {
    "contracts/money.h: >= for > in return fees > covered ? fees - covered : 0;": _EQUAL,
    "contracts/money.h: >= for > in if (earned > owed) deal->worker->balance += earned - owed;": _EQUAL,
    "contracts/seat.h: <= for < in for (u64 i = 0; i < k->roll_length; i++, place++) {": _LATER,
    "contracts/claim.h: <= for < in for (u64 i = 0; i < k->roll_length; i++, place++) {": _LATER,
    "contracts/roll.h: <= for < in *lock = place->until = now() + (d->slots && d->slots < longest ? d->slots : "
    "longest);": _EQUAL,
    "contracts/approve.h: <= for < in while (juror < k->jurors && !same(&k->jury[juror], signer)) juror++;": _SEAT,
    "contracts/close.h: >= for > in return (k->notice_slot > k->paid_slot ? k->notice_slot : k->paid_slot) + "
    "c->notice;": _EQUAL,
    "contracts/close.h: no clear_words(k, sizeof(Contract));": "the account is cut to no bytes in the next line",
    "contracts/convert.h: ignore read_clock()": _CLOCK,
    "contracts/purse.h: ignore create(payer, a, sizeof(Purse), in->program, lamports)": _ABORTS,
    "contracts/purse.h: ignore create_token_account(authority, vault, mint, config->key)": _ABORTS,
    "contracts/purse.h: ignore create(authority, config, sizeof(Config), in->program, 0)": _ABORTS,
    "contracts/purse.h: ignore transfer_lamports(payer, purse, d->lamports)": _ABORTS,
    "contracts/purse.h: > for >= in if (d->lamports) REQUIRE(*purse->lamports >= rent && d->lamports "
    "<= *purse->lamports - rent, E_RENT_STAYS);": _EQUAL,
    "contracts/purse.h: ignore token_transfer(&in->accounts[4], &in->accounts[3], config, d->amount, 1)": _ABORTS,
    "contracts/purse.h: ignore read_clock()": _CLOCK,
    "contracts/purse.h: >= for > in if (d->amount > 0) REQUIRE((u64)d->amount <= p->balance, E_BALANCE);": _NOTHING,
    "contracts/roll.h: ignore create(payer, a, sizeof(Roll), in->program, 0)": _ABORTS,
    "contracts/roll.h: ignore transfer_lamports(payer, a, lamports - *a->lamports)": _ABORTS,
    "contracts/roll.h: ignore read_clock()": _CLOCK,
    "contracts/roll.h: <= for < in for (u64 i = 0; i < r->length; i++, place++)": _ZERO,
    "contracts/money.h: <= for < in return k->terms.quorum && k->terms.quorum < majority ? k->terms.quorum : "
    "majority;": _EQUAL,
    "contracts/roll.h: <= for < in if (*a->lamports < lamports) {": _EQUAL,
    "contracts/roll.h: <= for < in for (int i = 0; i < LOCKS_MAX; i++)": _ZERO,
    "contracts/start.h: ignore rent_minimum(sizeof(Contract), &rent)": _OTHER_RENT,
    "contracts/start.h: ignore rent_minimum(sizeof(Purse), &kept)": _OTHER_RENT,
    "contracts/start.h: ignore create_funded(0, a, 0, sizeof(Contract), in->program)": _ABORTS,
    "contracts/start.h: ignore read_clock()": _CLOCK,
    "contracts/start.h: <= for < in REQUIRE(age < 64 && !(p->used >> age & 1), E_NUMBER_USED);": _SHIFT,
    "contracts/signatures.h: - for + in WORK->precompile = (Slice){before + 34, read_u16(before + 32)}; "
    "(again)": _LENGTH,
    "contracts/seat.h: no low < read_u64(a->data) in REQUIRE(low < read_u64(a->data) && read_u64(found) "
    "== slot, E_SLOT_HASH_MISSING)": _ZERO,
    "contracts/seat.h: <= for < in REQUIRE(low < read_u64(a->data) && read_u64(found) == slot, "
    "E_SLOT_HASH_MISSING);": _ZERO,
    "contracts/seat.h: > for >= in if (at < k->jurors && lot >= lots[at]) return;": _LOT,
    "contracts/seat.h: >= for > in for (; at && lots[at - 1] > lot; at--) {": _LOT,
    "contracts/seat.h: >= for > in if (k->jurors == JURORS_MAX && lot > lots[JURORS_MAX - 1]) continue;": _LOT,
    "contracts/checks.h: <= for < in for (int i = 0; i < LOCKS_MAX; i++) bound += is_kept(p->locks[i], "
    "c) ? c->place_stake : 0;": _ZERO,
    "invoke.h: ignore transfer_lamports(payer, a, lamports - *a->lamports)": _ABORTS,
    "invoke.h: ignore call(&SYSTEM_PROGRAM, 1, 12, 1)": _ABORTS,
    "invoke.h: no same(a->owner, &SYSTEM_PROGRAM) in REQUIRE(same(a->owner, &SYSTEM_PROGRAM) && "
    "a->length == 0, E_ACCOUNT_IN_USE)": _IN_USE,
    "invoke.h: no a->length == 0 in REQUIRE(same(a->owner, &SYSTEM_PROGRAM) && a->length == 0, "
    "E_ACCOUNT_IN_USE)": _IN_USE,
    "invoke.h: <= for < in if (*a->lamports < lamports) TRY(transfer_lamports(payer, a, lamports - "
    "*a->lamports));": _EQUAL,
    "invoke.h: no meta(0, a, 1, 1); (again)": _SAME_META,
}
