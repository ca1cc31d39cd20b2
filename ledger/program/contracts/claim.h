/* claim: the worker fixes what it has done. seat: only then jurors are drawn, by the hash of the slot that claim, redraw
 * or object noted, which nobody knew before that slot was over. redraw: others, for whoever needs their verdict.
 */
#pragma once
#include "votes.h"

/* The next `seat` draws by the present slot, from the Roll as it is now. Of a pool that nobody ever checked in to there
 * is no Roll: its address, derived, proves that. */
NOINLINE u64 note(Contract *k, u8 draw, const Account *roll, const Input *in) {
  Roll *r;
  k->draw = draw;
  k->noted = now();
  k->jurors = 0;
  if (same(roll->owner, in->program)) {
    TRY(load_roll(roll, in, &k->terms.pool, &r));
    k->roll_length = r->length;
    return 0;
  }
  SEEDS("roll", &k->terms.pool, 0);
  return require_canonical(roll, in, &WORK->bump[0], E_ROLL_ADDRESS);
}

/* Accounts: worker (signer), contract, Roll. */
NOINLINE u64 claim(const Input *in) {
  const ClaimData *d = (const ClaimData *)in->data;
  Contract *k;
  TRY(check_form(in, sizeof(ClaimData), 3));
  TRY(load_contract(&in->accounts[1], in, &k));
  REQUIRE(in->accounts[0].is_signer, E_SIGNER_MISSING);
  REQUIRE(same(in->accounts[0].key, &k->worker), E_WORKER);
  REQUIRE(k->state == WORKING, E_STATE);
  REQUIRE(d->fault <= 1, E_FAULT);
  REQUIRE(d->units <= k->terms.units - d->fault, E_UNITS); /* at fault is the step after the last one that was done */
  TRY(read_clock());
  k->state = d->units ? CLAIMED : GIVEN_UP;
  k->units = d->units;
  k->fault = d->fault;
  copy_key(&k->digest, &d->digest);
  k->since = now();
  return note(k, 1, &in->accounts[2], in);
}

/* A worker gets no other jurors while enough of these are at work or against it, nor so late that the next ones could
 * not vote. Jurors that were never drawn anybody may have drawn, or a worker could avoid them for good. */
NOINLINE u64 reopen_claim(Contract *k, const Config *c, const Key *sender) {
  REQUIRE(!k->jurors || same(sender, &k->worker), E_WORKER);
  REQUIRE(now() + c->verdict / VOTING_SHARE <= k->since + c->verdict, E_REDRAW_LATE);
  REQUIRE(count_votes(k, VOTE_JUDGING, VOTE_INVALID) < quorum(k), E_JURY_PRESENT);
  k->step = 0;
  return 0;
}

/* Accounts: whoever needs the verdict (signer), contract, Roll, config. */
NOINLINE u64 redraw(const Input *in) {
  Config *c;
  Contract *k;
  TRY(check_form(in, 1, 4));
  TRY(load_contract(&in->accounts[1], in, &k));
  TRY(load_config(&in->accounts[3], in, &c));
  REQUIRE(k->state == CLAIMED || k->state == OBJECTED, E_STATE);
  REQUIRE(in->accounts[0].is_signer, E_SIGNER_MISSING);
  TRY(read_clock());
  if (k->state == CLAIMED) TRY(reopen_claim(k, c, in->accounts[0].key));
  else REQUIRE(same(in->accounts[0].key, &k->requester), E_REQUESTER);
  REQUIRE(k->draw % REDRAWS, E_REDRAWS);
  REQUIRE(is_overdue(k, c), E_REDRAW_EARLY);
  return note(k, k->draw + 1, &in->accounts[2], in);
}

/* SlotHashes holds u64 count, then {u64 slot, hash} in falling order of slot: at most 512, so ten steps. */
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

/* Whether a place counts in the present draw: there before the noted slot and not over, with enough memory. */
INLINE int is_there(const Contract *k, const Place *place) {
  return place->until >= k->noted && place->since <= k->noted && place->memory_mb >= k->terms.memory_mb;
}

/* Whether its key is neither a party's nor of anybody who carried the claim. */
NOINLINE int may_judge(const Contract *k, const Key *key) {
  if (same(key, &k->requester) || same(key, &k->worker)) return 0;
  for (int i = 0; i < k->carried; i++)
    if (same(key, &k->right[i])) return 0;
  return 1;
}

/* The finaliser of MurmurHash3: another number for each place, and all others with each `seed`. */
INLINE u64 lot_of(u64 seed, u64 place) {
  u64 x = seed ^ place;
  x = (x ^ x >> 33) * 0xff51afd7ed558ccdUL;
  x = (x ^ x >> 33) * 0xc4ceb9fe1a85ec53UL;
  return x ^ x >> 33;
}

/* A key has drawn a lot. Jurors are those with the lowest ones, in this order; `lots` are theirs. */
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
  const Key *seed;
  Contract *k;
  Roll *r;
  TRY(check_form(in, 1, 3));
  TRY(load_contract(&in->accounts[0], in, &k));
  TRY(load_roll(&in->accounts[1], in, &k->terms.pool, &r));
  REQUIRE(k->state == CLAIMED || k->state == OBJECTED, E_STATE);
  REQUIRE(!k->jurors, E_SEATED);
  TRY(find_slot_hash(&in->accounts[2], k->noted, &seed));
  WORK->slices[0] = (Slice){seed, sizeof(Key)};
  WORK->slices[1] = (Slice){&k->job, sizeof(Key)};
  sol_sha256(WORK->slices, 2, &WORK->hash);
  /* Every place draws. So it changes nothing for one how many others there are, or what becomes of them. */
  const Place *place = places(r);
  for (u64 i = 0; i < k->roll_length; i++, place++) {
    if (!is_there(k, place)) continue;
    u64 lot = lot_of(WORK->hash.w[0], i);
    if (k->jurors == JURORS_MAX && lot > lots[JURORS_MAX - 1]) continue;
    if (may_judge(k, &place->key)) add_juror(k, lots, &place->key, lot);
  }
  REQUIRE(k->jurors >= JURORS_MIN, E_JURORS);
  if (is_zero(&k->seed)) copy_key(&k->seed, seed); /* the first jury's names the steps to check, for good */
  return 0;
}
