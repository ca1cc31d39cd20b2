/* claim: the worker commits to the next units and their result, and locks a deposit. A new claim replaces any open
 * one and forfeits its deposit, so a worker cannot get a different jury for free.
 */
#pragma once
#include "money.h"

/* Record the Roll's length, which limits the jury to existing entries. A pool without registrations has no Roll, and
 * the account's address is then checked to prove that. */
NOINLINE u64 read_roll_length(Contract *k, const Account *roll, const Input *in) {
  Roll *r;
  if (same(roll->owner, in->program)) {
    TRY(load_roll(roll, in, &k->terms.pool, &r));
    k->roll_length = r->length;
    return 0;
  }
  SEEDS("roll", &k->terms.pool, 0);
  return require_canonical(roll, in, &WORK->bump[0], E_ROLL_ADDRESS);
}

/* Accounts: those of load_deal, signed by the worker, then the Roll. */
NOINLINE u64 claim(const Input *in) {
  const ClaimData *d = (const ClaimData *)in->data;
  Deal deal;
  TRY(check_form(in, sizeof(ClaimData), 6));
  TRY(load_workers_deal(in, &deal));
  Contract *k = deal.k;
  REQUIRE(d->number == k->claims + 1UL, E_CLAIM_NUMBER);
  REQUIRE(d->units && d->units <= k->terms.instalment && d->units <= k->terms.units - k->paid_units, E_UNITS);
  REQUIRE(k->late_claims < (k->claim_units ? 2 : 1), E_LAST_CLAIM); /* after notice: one claim, one replacement */
  TRY(read_roll_length(k, &in->accounts[5], in));
  forfeit(&deal);
  k->claims++;
  if (k->notice_slot) k->late_claims++;
  copy_key(&k->digest, &d->digest);
  if (!k->terms.min_jury) {
    pay(&deal, d->units, 0);
    keep_result(k);
    k->paid_slot = now();
    return 0;
  }
  k->claim_units = d->units;
  k->claim_slot = now();
  u64 deposit = deposit_of(&deal);
  REQUIRE(has_free_stake(deal.worker, deal.c, deposit), E_FREE_STAKE);
  deal.worker->at_risk += deposit;
  return 0;
}
