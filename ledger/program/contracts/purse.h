/* initialise: creates Config, the vault and the treasury's purse, once. Only the upgrade authority may call it, so
 * that nobody can front-run the deployment with other terms.
 * deposit, withdraw, stake: move funds into, out of and within a purse.
 */
#pragma once
#include "checks.h"

#define MINT_DECIMALS_AT 44
#define MINT_INITIALISED_AT 45

/* Require the upgrade authority. The program data account holds u32 3, u64 slot, u8 1, and that authority's key. */
NOINLINE u64 check_authority(const Account *a, const Input *in, const Key *authority) {
  WORK->slices[0] = (Slice){in->program, sizeof(Key)};
  REQUIRE(!sol_try_find_program_address(WORK->slices, 1, &UPGRADEABLE_LOADER, &WORK->hash, &WORK->bump[7]),
          E_PROGRAM_DATA);
  REQUIRE(same(a->key, &WORK->hash), E_PROGRAM_DATA);
  REQUIRE(a->data[12] == 1 && same(a->data + 13, authority), E_AUTHORITY);
  return 0;
}

NOINLINE u64 check_mint(const Account *a) {
  REQUIRE(same(a->owner, &TOKEN_PROGRAM) && a->length == MINT_BYTES, E_MINT_INVALID);
  REQUIRE(a->data[MINT_INITIALISED_AT] == 1 && a->data[MINT_DECIMALS_AT] == CYX_DECIMALS, E_MINT_INVALID);
  return 0;
}

NOINLINE u64 create_purse(const Account *payer, const Account *a, const Input *in, const Key *owner, u64 lamports) {
  SEEDS("purse", owner, 0);
  TRY(require_canonical(a, in, &WORK->bump[0], E_PURSE_ADDRESS));
  TRY(create(payer, a, sizeof(Purse), in->program, lamports));
  Purse *p = (Purse *)a->data;
  p->tag = PURSE_TAG;
  p->version = LAYOUT_VERSION;
  copy_key(&p->owner, owner);
  return 0;
}

/* Accounts: authority (signer, pays), config, vault, treasury's purse, mint, token and system program, program data. */
NOINLINE u64 initialise(const Input *in) {
  const InitialiseData *d = (const InitialiseData *)in->data;
  const Account *authority = &in->accounts[0], *config = &in->accounts[1], *vault = &in->accounts[2];
  const Account *mint = &in->accounts[4];
  TRY(check_form(in, sizeof(InitialiseData), 8));
  TRY(check_payer(authority));
  REQUIRE(same(in->accounts[5].key, &TOKEN_PROGRAM), E_TOKEN_PROGRAM);
  REQUIRE(same(in->accounts[6].key, &SYSTEM_PROGRAM), E_SYSTEM_PROGRAM);
  TRY(check_mint(mint));
  REQUIRE(d->place_stake <= AMOUNT_MAX, E_PLACE_STAKE);
  REQUIRE(d->deposit_divisor, E_DIVISOR);
  REQUIRE(!is_zero(&d->treasury), E_TREASURY_ZERO);
  REQUIRE(!is_zero(&d->genesis), E_GENESIS_ZERO);
  TRY(check_authority(&in->accounts[7], in, authority->key));
  SEEDS("vault", 0, 0);
  TRY(require_canonical(vault, in, &WORK->bump[1], E_VAULT_ADDRESS));
  TRY(create_token_account(authority, vault, mint, config->key));
  TRY(create_purse(authority, &in->accounts[3], in, &d->treasury, 0));
  SEEDS("config", 0, 0);
  TRY(require_canonical(config, in, &WORK->bump[0], E_CONFIG_ADDRESS));
  TRY(create(authority, config, sizeof(Config), in->program, 0));
  Config *c = (Config *)config->data;
  c->tag = CONFIG_TAG;
  c->version = LAYOUT_VERSION;
  c->bump = WORK->bump[0];
  copy_key(&c->genesis, &d->genesis);
  copy_key(&c->mint, mint->key);
  copy_key(&c->vault, vault->key);
  copy_key(&c->treasury, &d->treasury);
  c->place_stake = d->place_stake;
  c->deposit_divisor = d->deposit_divisor;
  c->notice = d->notice;
  c->judging = d->judging;
  c->check_in = d->check_in;
  c->place_kept = d->place_kept;
  return 0;
}

/* Accounts: payer (signer), purse, config, payer's token account, vault, token program, system program. Anybody may pay
 * into any purse, which is made when it is missing. */
NOINLINE u64 deposit(const Input *in) {
  const DepositData *d = (const DepositData *)in->data;
  const Account *payer = &in->accounts[0], *purse = &in->accounts[1], *funding = &in->accounts[3];
  Config *c;
  Purse *p;
  TRY(check_form(in, sizeof(DepositData), 7));
  TRY(check_payer(payer));
  TRY(load_config(&in->accounts[2], in, &c));
  TRY(check_vault(&in->accounts[4], &in->accounts[5], c));
  REQUIRE(same(in->accounts[6].key, &SYSTEM_PROGRAM), E_SYSTEM_PROGRAM);
  if (d->amount) {
    TRY(check_token_account(funding, payer, c));
    REQUIRE(read_u64(funding->data + TOKEN_AMOUNT_AT) >= d->amount, E_FUNDS);
  }
  REQUIRE(*payer->lamports >= d->lamports, E_LAMPORTS);
  REQUIRE(purse->is_writable, E_NOT_WRITABLE);
  if (!same(purse->owner, in->program)) TRY(create_purse(payer, purse, in, &d->owner, d->lamports));
  else TRY(transfer_lamports(payer, purse, d->lamports));
  TRY(load_purse(purse, in, &d->owner, &p));
  p->balance += d->amount;
  return token_transfer(funding, &in->accounts[4], payer, d->amount, 0);
}

/* Accounts: owner (signer), purse, config, owner's token account, vault, token program. */
NOINLINE u64 withdraw(const Input *in) {
  const WithdrawData *d = (const WithdrawData *)in->data;
  const Account *owner = &in->accounts[0], *purse = &in->accounts[1], *config = &in->accounts[2];
  u64 rent;
  Config *c;
  Purse *p;
  TRY(check_form(in, sizeof(WithdrawData), 6));
  TRY(check_payer(owner));
  TRY(load_purse(purse, in, owner->key, &p));
  TRY(load_config(config, in, &c));
  TRY(check_vault(&in->accounts[4], &in->accounts[5], c));
  if (d->amount) TRY(check_token_account(&in->accounts[3], owner, c));
  REQUIRE(d->amount <= p->balance, E_BALANCE);
  TRY(rent_minimum(sizeof(Purse), &rent));
  /* Check the rent only when lamports leave, so that tokens can still be withdrawn if the rent has risen. */
  if (d->lamports) REQUIRE(*purse->lamports >= rent && d->lamports <= *purse->lamports - rent, E_RENT_STAYS);
  p->balance -= d->amount;
  SEEDS("config", 0, &c->bump);
  TRY(token_transfer(&in->accounts[4], &in->accounts[3], config, d->amount, 1));
  *purse->lamports -= d->lamports; /* only after the call, because the runtime checks balances at each call */
  *owner->lamports += d->lamports;
  return 0;
}

/* Accounts: owner (signer), purse, config. */
NOINLINE u64 stake(const Input *in) {
  const StakeData *d = (const StakeData *)in->data;
  Config *c;
  Purse *p;
  TRY(check_form(in, sizeof(StakeData), 3));
  REQUIRE(in->accounts[0].is_signer, E_SIGNER_MISSING);
  TRY(load_purse(&in->accounts[1], in, in->accounts[0].key, &p));
  TRY(load_config(&in->accounts[2], in, &c));
  TRY(read_clock());
  if (d->amount > 0) REQUIRE((u64)d->amount <= p->balance, E_BALANCE);
  else REQUIRE(has_free_stake(p, c, -(u64)d->amount), E_FREE_STAKE);
  p->balance -= (u64)d->amount; /* modulo 2^64, so a negative amount adds */
  p->stake += (u64)d->amount;
  return 0;
}
