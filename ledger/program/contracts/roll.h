/* check_in: registers a juror on a pool's Roll. The first check-in creates the Roll, which has no owner, and a juror
 * that needs a new entry pays its rent. Entries never move, so jury selection can refer to them by index.
 */
#pragma once
#include "checks.h"

NOINLINE u64 load_or_create_roll(const Account *payer, const Account *a, const Input *in, const Key *pool, Roll **out) {
  REQUIRE(a->is_writable, E_NOT_WRITABLE);
  if (same(a->owner, in->program)) return load_roll(a, in, pool, out);
  SEEDS("roll", pool, 0);
  TRY(require_canonical(a, in, &WORK->bump[0], E_ROLL_ADDRESS));
  TRY(create(payer, a, sizeof(Roll), in->program, 0));
  Roll *r = (Roll *)a->data;
  r->tag = ROLL_TAG;
  r->version = LAYOUT_VERSION;
  copy_key(&r->pool, pool);
  *out = r;
  return 0;
}

/* Append an entry to the Roll. `payer` pays the additional rent. */
NOINLINE u64 grow_roll(const Account *payer, const Account *a, Roll *r) {
  u64 length = sizeof(Roll) + (r->length + 1) * sizeof(Place), lamports;
  REQUIRE(r->length < ROLL_MAX, E_ROLL_FULL);
  TRY(rent_minimum(length, &lamports));
  if (*a->lamports < lamports) {
    REQUIRE(*payer->lamports >= lamports - *a->lamports, E_LAMPORTS);
    TRY(transfer_lamports(payer, a, lamports - *a->lamports));
  }
  write_u64(a->data - 8, length); /* where the loader reads the account's length back */
  r->length++;
  return 0;
}

/* Return the single stake lock that covers all of a key's registrations. Extra locks from earlier releases expire. */
NOINLINE u64 *lock_of(Purse *p, const Config *c) {
  for (int i = 0; i < LOCKS_MAX; i++)
    if (is_kept(p->locks[i], c)) return &p->locks[i];
  return p->locks;
}

/* Return the index of the key's entry, or `otherwise`. A key has at most one entry, because each would be another
 * chance of selection for the same stake. */
NOINLINE u64 place_of(Roll *r, const Key *key, u64 otherwise) {
  const Place *place = places(r);
  for (u64 i = 0; i < r->length; i++, place++)
    if (same(&place->key, key)) return i;
  return otherwise;
}

/* Accounts: owner (signer, pays), purse, Roll, config, system program. */
NOINLINE u64 check_in(const Input *in) {
  const CheckInData *d = (const CheckInData *)in->data;
  const Account *owner = &in->accounts[0], *roll = &in->accounts[2];
  Config *c;
  Purse *p;
  Roll *r;
  TRY(check_form(in, sizeof(CheckInData), 5));
  TRY(check_payer(owner));
  REQUIRE(same(in->accounts[4].key, &SYSTEM_PROGRAM), E_SYSTEM_PROGRAM);
  TRY(load_purse(&in->accounts[1], in, owner->key, &p));
  TRY(load_config(&in->accounts[3], in, &c));
  REQUIRE(!same(owner->key, &c->treasury), E_TREASURY);
  TRY(read_clock());
  TRY(load_or_create_roll(owner, roll, in, &d->pool, &r));
  u64 at = place_of(r, owner->key, d->place), *lock = lock_of(p, c);
  int is_new = at >= r->length;
  Place *place = places(r) + (is_new ? r->length : at);
  int is_mine = !is_new && same(&place->key, owner->key);
  if (!d->memory_mb) { /* A check-out only ends the registration: an earlier claim still seats the same jury. */
    if (is_mine && place->until > now()) *lock = place->until = now();
    return 0;
  }
  if (is_new) TRY(grow_roll(owner, roll, r));
  else REQUIRE(is_mine || !is_kept(place->until, c), E_PLACE_TAKEN);
  /* A new, lapsed or enlarged registration counts only from now, so that it cannot join a draw with a known hash. */
  if (!is_mine || place->until < now() || d->memory_mb > place->memory_mb) place->since = now();
  copy_key(&place->key, owner->key);
  place->memory_mb = d->memory_mb;
  u64 longest = c->deposit_divisor ? c->check_in : c->check_in / FORMER_CHECK_INS;
  *lock = place->until = now() + (d->slots && d->slots < longest ? d->slots : longest);
  REQUIRE(has_free_stake(p, c, 0), E_FREE_STAKE);
  return 0;
}
