/* start: a worker opens the contract whose award it holds. The price goes from the buyer's balance into the contract,
 * and the buyer's purse lends the rent. The worker locks nothing before it claims.
 */
#pragma once
#include "signatures.h"

NOINLINE u64 check_terms(const Terms *t) {
  REQUIRE(t->number, E_NUMBER_ZERO);
  REQUIRE(t->units, E_UNITS_ZERO);
  REQUIRE(t->memory_mb, E_MEMORY_ZERO);
  REQUIRE(t->instalment <= t->units, E_INSTALMENT);
  REQUIRE(t->min_jury <= JURORS_MAX, E_MIN_JURY);
  REQUIRE(!t->quorum, E_QUORUM);
  REQUIRE(t->judging_slots && t->judging_slots <= SLOTS_MAX, E_JUDGING_SLOTS);
  REQUIRE(t->price <= AMOUNT_MAX && t->fee <= AMOUNT_MAX, E_AMOUNT);
  REQUIRE(now() <= t->last_slot, E_LAST_SLOT);
  return 0;
}

/* Mark a job number as used, which succeeds only once. A purse tracks the last 64 numbers; older ones count as used. */
NOINLINE u64 use_number(Purse *p, u64 number) {
  if (number > p->newest) {
    u64 newer = number - p->newest;
    p->used = newer < 64 ? p->used << newer | 1 : 1;
    p->newest = number;
    return 0;
  }
  u64 age = p->newest - number;
  REQUIRE(age < 64 && !(p->used >> age & 1), E_NUMBER_USED);
  p->used |= 1UL << age;
  return 0;
}

/* The buyer marks a job number as used, which voids all awards for it. Accounts: owner (signer), its purse. */
NOINLINE u64 cancel_awards(const Input *in) {
  const CancelAwardsData *d = (const CancelAwardsData *)in->data;
  Purse *p;
  TRY(check_form(in, sizeof(CancelAwardsData), 2));
  REQUIRE(in->accounts[0].is_signer, E_SIGNER_MISSING);
  TRY(load_purse(&in->accounts[1], in, in->accounts[0].key, &p));
  REQUIRE(d->number, E_NUMBER_ZERO);
  return use_number(p, d->number);
}

/* Create the contract's account at its job's address, with lamports from the buyer's purse. */
NOINLINE u64 create_contract(const Account *a, const Account *purse, const Input *in, const Key *job) {
  u64 rent, kept;
  REQUIRE(a->is_writable, E_NOT_WRITABLE);
  SEEDS("contract", job, 0);
  TRY(require_canonical(a, in, &WORK->bump[0], E_CONTRACT_ADDRESS));
  TRY(rent_minimum(sizeof(Contract), &rent));
  TRY(rent_minimum(sizeof(Purse), &kept));
  REQUIRE(*purse->lamports >= kept + rent, E_PURSE_LAMPORTS);
  TRY(create_funded(0, a, 0, sizeof(Contract), in->program));
  *purse->lamports -= rent; /* only after the calls, at which the runtime checks balances */
  *a->lamports += rent;
  return 0;
}

/* Accounts: worker (signer), contract, purses of requester and worker, config, Instructions sysvar, system program. */
NOINLINE u64 start(const Input *in) {
  const StartData *d = (const StartData *)in->data;
  const Account *worker = &in->accounts[0], *contract = &in->accounts[1], *purse = &in->accounts[2];
  Purse *buyer, *own;
  Config *c;
  TRY(check_form(in, sizeof(StartData), 7));
  REQUIRE(worker->is_signer, E_SIGNER_MISSING);
  TRY(load_purse(&in->accounts[3], in, worker->key, &own));
  TRY(load_purse(purse, in, 0, &buyer));
  TRY(load_config(&in->accounts[4], in, &c));
  REQUIRE(same(in->accounts[6].key, &SYSTEM_PROGRAM), E_SYSTEM_PROGRAM);
  TRY(read_clock());
  TRY(check_terms(&d->terms));
  REQUIRE(!same(&buyer->owner, &own->owner), E_PARTIES);
  REQUIRE(!same(&buyer->owner, &c->treasury) && !same(&own->owner, &c->treasury), E_TREASURY);
  build_award(c, in, &buyer->owner, &own->owner, &d->terms);
  TRY(check_signature(&in->accounts[5], &buyer->owner));
  TRY(use_number(buyer, d->terms.number));
  REQUIRE(buyer->balance >= d->terms.price, E_BALANCE);
  TRY(create_contract(contract, purse, in, &WORK->job));
  buyer->balance -= d->terms.price;
  Contract *k = (Contract *)contract->data;
  k->tag = CONTRACT_TAG;
  k->version = CONTRACT_VERSION;
  copy_key(&k->requester, &buyer->owner);
  copy_key(&k->worker, &own->owner);
  copy_words(&k->terms, &d->terms, sizeof(Terms));
  k->started_slot = now();
  return 0;
}
