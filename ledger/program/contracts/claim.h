/* claim: the worker commits to the next units and their result, and locks a deposit. An open claim that has
 * a jury may be repeated unchanged. That forfeits its deposit and selects a new jury, which verifies the same units.
 */
#pragma once
#include "money.h"
#include "seat.h"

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

/* Reserve the first eligible entries, up to a full jury, so that no later check-in can stop the seat. Nothing is
 * reserved on a network whose entries can pass to other keys before the seat. */
NOINLINE void reserve_jurors(const Deal *deal, const Account *roll) {
  const Contract *k = deal->k;
  PendingDraw *draw = (PendingDraw *)k->jury;
  const Place *place = places((const Roll *)roll->data);
  draw->count = 0;
  if (deal->c->place_kept < SLOT_HASHES_MAX) return;
  for (u64 i = 0; i < k->roll_length; i++, place++) {
    if (!is_there(k, place) || is_party(k, &place->key)) continue;
    draw->reserved[draw->count++] = i;
    if (draw->count == JURORS_MAX) return;
  }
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
  REQUIRE(k->late_claims < (k->claim_units ? 2 : 1), E_LAST_CLAIM); /* after notice: one claim, one repeat */
  int is_repeat = !!k->claim_units;
  if (is_repeat) {
    REQUIRE(k->jurors, E_NOT_SEATED); /* its slot's hash has already told the worker which units were drawn */
    REQUIRE(d->units == k->claim_units && same(&d->digest, &k->digest), E_CLAIM_DIFFERS);
  }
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
  PendingDraw *draw = (PendingDraw *)k->jury;
  copy_key(&draw->worker, &k->worker);
  draw->keeps_seed = is_repeat;
  reserve_jurors(&deal, &in->accounts[5]);
  u64 deposit = deposit_of(&deal);
  REQUIRE(has_free_stake(deal.worker, deal.c, deposit), E_FREE_STAKE);
  deal.worker->at_risk += deposit;
  return 0;
}
