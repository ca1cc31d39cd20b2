/* seat: selects the open claim's jury from the hash of the claim's slot, which was unknown until that slot ended. */
#pragma once
#include "checks.h"

/* Find a slot's hash by binary search. SlotHashes holds a u64 count, then up to 512 {u64 slot, hash}, newest first. */
NOINLINE u64 find_slot_hash(const Account *a, u64 slot, const Key **out) {
  REQUIRE(same(a->key, &SLOT_HASHES_SYSVAR), E_SLOT_HASHES_ADDRESS);
  u64 low = 0, high = read_u64(a->data);
  while (low < high) {
    u64 middle = (low + high) / 2;
    const u8 *entry = a->data + 8 + 40 * middle;
    if (read_u64(entry) > slot) low = middle + 1;
    else high = middle;
  }
  const u8 *found = a->data + 8 + 40 * low;
  REQUIRE(low < read_u64(a->data) && read_u64(found) == slot, E_SLOT_HASH_MISSING);
  *out = (const Key *)(found + 8);
  return 0;
}

/* Return whether an entry is eligible: registered before the claim's slot, not expired, and with enough memory. */
INLINE int is_there(const Contract *k, const Place *place) {
  return place->until >= k->claim_slot && place->since < k->claim_slot && place->memory_mb >= k->terms.memory_mb;
}

NOINLINE int is_party(const Contract *k, const Key *key) { return same(key, &k->requester) || same(key, &k->worker); }

/* Return an entry's pseudorandom lot. MurmurHash3's finaliser is a bijection, so no two entries get the same lot. */
INLINE u64 lot_of(u64 seed, u64 place) {
  u64 x = seed ^ place;
  x = (x ^ x >> 33) * 0xff51afd7ed558ccdUL;
  x = (x ^ x >> 33) * 0xc4ceb9fe1a85ec53UL;
  return x ^ x >> 33;
}

/* Insert a key into the jury, which holds the keys with the lowest lots in ascending order. `lots` holds those lots. */
NOINLINE void add_juror(Contract *k, u64 *lots, const Key *key, u64 lot) {
  u8 at = 0;
  while (at < k->jurors && !same(&k->jury[at], key)) at++;
  if (at < k->jurors && lot >= lots[at]) return;
  if (at == k->jurors && at < JURORS_MAX) k->jurors++;
  if (at == JURORS_MAX) at--;
  for (; at && lots[at - 1] > lot; at--) {
    lots[at] = lots[at - 1];
    copy_key(&k->jury[at], &k->jury[at - 1]);
  }
  lots[at] = lot;
  copy_key(&k->jury[at], key);
}

/* Accounts: contract, Roll, SlotHashes. Anyone may send it. */
NOINLINE u64 seat(const Input *in) {
  u64 lots[JURORS_MAX];
  PendingDraw *draw = (PendingDraw *)(WORK + 1); /* a copy on the heap, because the jury overwrites it */
  const Key *seed;
  Contract *k;
  Roll *r;
  TRY(check_form(in, 1, 3));
  TRY(load_contract(&in->accounts[0], in, &k));
  REQUIRE(k->claim_units, E_NO_CLAIM);
  REQUIRE(!k->jurors, E_SEATED);
  REQUIRE(k->roll_length, E_JURORS); /* the pool may have no Roll */
  TRY(load_roll(&in->accounts[1], in, &k->terms.pool, &r));
  TRY(find_slot_hash(&in->accounts[2], k->claim_slot, &seed));
  const Key *job = hash_job(&k->requester, &k->terms);
  WORK->slices[0] = (Slice){seed, sizeof(Key)};
  WORK->slices[1] = (Slice){job, sizeof(Key)};
  sol_sha256(WORK->slices, 2, &WORK->hash);
  copy_words(draw, k->jury, sizeof(PendingDraw));
  if (!same(&draw->worker, &k->worker)) clear_words(draw, sizeof(PendingDraw)); /* a claim of release 0.4.0 */
  for (u64 i = 0; i < draw->count; i++)
    add_juror(k, lots, &places(r)[draw->reserved[i]].key, lot_of(WORK->hash.w[0], draw->reserved[i]));
  /* Each entry's lot depends only on its index, so changes to other entries cannot affect it. */
  const Place *place = places(r);
  for (u64 i = 0; i < k->roll_length; i++, place++) {
    if (!is_there(k, place)) continue;
    u64 lot = lot_of(WORK->hash.w[0], i);
    if (k->jurors == JURORS_MAX && lot > lots[JURORS_MAX - 1]) continue;
    if (!is_party(k, &place->key)) add_juror(k, lots, &place->key, lot);
  }
  REQUIRE(k->jurors >= k->terms.min_jury, E_JURORS);
  if (!draw->keeps_seed) copy_words(k->seed, seed, sizeof(k->seed));
  return 0;
}
