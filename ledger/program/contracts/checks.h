/* Validates accounts before their data is used: owning program, size, tag, version, stored key and writability. */
#pragma once
#include "../invoke.h"

#define TOKEN_MINT_AT 0
#define TOKEN_OWNER_AT 32
#define TOKEN_AMOUNT_AT 64
#define TOKEN_STATE_AT 108
#define TOKEN_STATE_INITIALISED 1

INLINE u64 now(void) { return WORK->clock.slot; }
NOINLINE u64 read_clock(void) {
  REQUIRE(!sol_get_clock_sysvar(&WORK->clock), E_CLOCK);
  return 0;
}

/* Require that the instruction has `length` bytes of data and `count` accounts. */
INLINE u64 check_form(const Input *in, u64 length, u64 count) {
  REQUIRE(in->length == length, E_INSTRUCTION_LENGTH);
  REQUIRE(in->count == count, E_ACCOUNTS_COUNT);
  return 0;
}

NOINLINE u64 check_payer(const Account *a) {
  REQUIRE(a->is_signer, E_SIGNER_MISSING);
  REQUIRE(a->is_writable, E_NOT_WRITABLE);
  return 0;
}

/* Return whether this program owns `a`, and `a` has this tag and at least `length` bytes. */
INLINE int has_tag(const Account *a, const Input *in, u8 tag, u64 length) {
  return same(a->owner, in->program) && a->length >= length && a->data[0] == tag;
}
INLINE int is_ours(const Account *a, const Input *in, u8 tag, u64 length) {
  return has_tag(a, in, tag, length) && a->data[1] == LAYOUT_VERSION;
}

NOINLINE u64 load_config(const Account *a, const Input *in, Config **out) {
  REQUIRE(is_ours(a, in, CONFIG_TAG, sizeof(Config)), E_CONFIG_MISSING);
  *out = (Config *)a->data;
  return 0;
}

/* Load a purse for writing. It must belong to `owner`, unless `owner` is null. */
NOINLINE u64 load_purse(const Account *a, const Input *in, const Key *owner, Purse **out) {
  REQUIRE(is_ours(a, in, PURSE_TAG, sizeof(Purse)), E_PURSE_MISSING);
  REQUIRE(a->is_writable, E_NOT_WRITABLE);
  *out = (Purse *)a->data;
  REQUIRE(!owner || same(&(*out)->owner, owner), E_PURSE_OWNER);
  return 0;
}

/* Load any contract of the current version for writing. */
NOINLINE u64 load_contract(const Account *a, const Input *in, Contract **out) {
  REQUIRE(has_tag(a, in, CONTRACT_TAG, sizeof(Contract)), E_CONTRACT_MISSING);
  REQUIRE(a->data[1] == CONTRACT_VERSION, E_FORMER);
  REQUIRE(a->is_writable, E_NOT_WRITABLE);
  *out = (Contract *)a->data;
  return 0;
}

/* Require the first account's signature, load the second as an open contract, and read the clock. */
NOINLINE u64 load_signed(const Input *in, Contract **out) {
  REQUIRE(in->accounts[0].is_signer, E_SIGNER_MISSING);
  TRY(load_contract(&in->accounts[1], in, out));
  REQUIRE(!(*out)->closed, E_CLOSED);
  return read_clock();
}

NOINLINE u64 load_roll(const Account *a, const Input *in, const Key *pool, Roll **out) {
  REQUIRE(is_ours(a, in, ROLL_TAG, sizeof(Roll)), E_ROLL_ADDRESS);
  *out = (Roll *)a->data;
  REQUIRE(same(&(*out)->pool, pool), E_ROLL_ADDRESS);
  return 0;
}
INLINE Place *places(const Roll *r) { return (Place *)(r + 1); }

/* Require a writable, initialised CYX token account that belongs to `owner`. */
NOINLINE u64 check_token_account(const Account *a, const Account *owner, const Config *c) {
  REQUIRE(same(a->owner, &TOKEN_PROGRAM) && a->length == TOKEN_ACCOUNT_BYTES, E_TOKEN_ACCOUNT);
  REQUIRE(same(a->data + TOKEN_MINT_AT, &c->mint), E_TOKEN_MINT);
  REQUIRE(a->data[TOKEN_STATE_AT] == TOKEN_STATE_INITIALISED, E_TOKEN_STATE);
  REQUIRE(same(a->data + TOKEN_OWNER_AT, owner->key), E_TOKEN_OWNER);
  REQUIRE(a->is_writable, E_NOT_WRITABLE);
  return 0;
}

/* Require the writable vault and the SPL Token program. */
NOINLINE u64 check_vault(const Account *vault, const Account *token, const Config *c) {
  REQUIRE(same(vault->key, &c->vault), E_VAULT_ADDRESS);
  REQUIRE(vault->is_writable, E_NOT_WRITABLE);
  REQUIRE(same(token->key, &TOKEN_PROGRAM), E_TOKEN_PROGRAM);
  return 0;
}

/* A registration keeps its entry and its locked stake for `place_kept` slots after it expires. */
INLINE int is_kept(u64 until, const Config *c) { return until && until + c->place_kept >= now(); }

/* Return whether `amount` of the stake is locked by neither deposits nor registrations. */
NOINLINE int has_free_stake(const Purse *p, const Config *c, u64 amount) {
  u64 bound = p->at_risk;
  for (int i = 0; i < LOCKS_MAX; i++) bound += is_kept(p->locks[i], c) ? c->place_stake : 0;
  return amount <= p->stake && p->stake - amount >= bound;
}

/* Compute a job's id, which is known before its contract exists: sha256("cyx/contract" | requester | number). */
NOINLINE const Key *hash_job(const Key *requester, const Terms *t) {
  WORK->slices[0] = (Slice){"cyx/contract", 12};
  WORK->slices[1] = (Slice){requester, sizeof(Key)};
  WORK->slices[2] = (Slice){&t->number, 8};
  sol_sha256(WORK->slices, 3, &WORK->job);
  return &WORK->job;
}
