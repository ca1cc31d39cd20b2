/* judge: jurors of the present draw say what they found. accept: the buyer is content, for as many units as it signed.
 * object: it names a false step, and five of seven new jurors decide. A draw has one outcome: a verdict moves the
 * contract to a state in which what was signed for the old one is void.
 */
#pragma once
#include "claim.h"
#include "signatures.h"

/* Signatures that decide: three for RIGHT in the first draw, else all but two, at least three. */
INLINE u64 needed(const Contract *k, u8 kind) {
  return kind == SAYS_RIGHT && k->draw == 1 ? JURORS_MIN : quorum(k);
}

/* Whether a bare majority approves a claim: the others have had their time, and none of them has voted otherwise. */
NOINLINE int is_unopposed(const Contract *k, const Config *c, u8 kind) {
  if (kind != SAYS_RIGHT || k->state != CLAIMED || !is_overdue(k, c)) return 0;
  return WORK->statements == k->jurors / 2 + 1UL && !count_votes(k, VOTE_INCONCLUSIVE, VOTE_INVALID);
}

/* Signature `i` is of a juror who has no bit in `signed_by` yet, and gets one. */
NOINLINE u64 read_juror(const Contract *k, u64 i, u8 *signed_by) {
  const Key *signer;
  u64 juror = 0;
  TRY(read_signer(i, &signer));
  while (juror < k->jurors && !same(&k->jury[juror], signer)) juror++;
  REQUIRE(juror < k->jurors, E_SIGNER_STRANGER);
  REQUIRE(!(*signed_by >> juror & 1), E_SIGNER_TWICE);
  *signed_by |= 1UL << juror;
  return 0;
}

/* Each signature is of another juror; `out` gets a bit for each. */
NOINLINE u64 read_jurors(const Contract *k, u8 *out) {
  u8 signed_by = 0;
  for (u64 i = 0; i < WORK->statements; i++) TRY(read_juror(k, i, &signed_by));
  *out = signed_by;
  return 0;
}

/* Who found the claim right answers for it from now on. */
INLINE void carry(Contract *k, u8 signed_by) {
  for (int i = 0; i < k->jurors; i++)
    if (signed_by >> i & 1) copy_key(&k->right[k->carried++], &k->jury[i]);
}

/* Accounts: contract, config, Instructions sysvar. Anyone may send it. */
NOINLINE u64 judge(const Input *in) {
  const JudgeData *d = (const JudgeData *)in->data;
  u8 signed_by;
  Config *c;
  Contract *k;
  TRY(check_form(in, sizeof(JudgeData), 3));
  TRY(load_contract(&in->accounts[0], in, &k));
  TRY(load_config(&in->accounts[1], in, &c));
  REQUIRE(k->state == CLAIMED || k->state == OBJECTED, E_STATE);
  REQUIRE(d->kind >= SAYS_RIGHT && d->kind <= SAYS_OVERLOOKED, E_KIND);
  REQUIRE(k->state == OBJECTED || d->kind != SAYS_OVERLOOKED, E_KIND); /* before that nobody has looked */
  TRY(find_precompile(&in->accounts[2]));
  build_verdict(c, in, k, d->kind, &k->units);
  TRY(read_jurors(k, &signed_by));
  TRY(read_clock());
  REQUIRE(WORK->statements == needed(k, d->kind) || is_unopposed(k, c, d->kind), E_SIGNATURES);
  if (d->kind != SAYS_RIGHT || k->state == OBJECTED) {
    k->state = d->kind == SAYS_RIGHT ? UPHELD : d->kind == SAYS_FALSE ? FALSE : OVERLOOKED;
    k->decided = signed_by;
    return 0;
  }
  carry(k, signed_by);
  k->state = CARRIED;
  k->since = now();
  return 0;
}

/* Accounts: worker (signer), contract, config, Instructions sysvar. */
NOINLINE u64 accept(const Input *in) {
  const AcceptData *d = (const AcceptData *)in->data;
  Config *c;
  Contract *k;
  TRY(check_form(in, sizeof(AcceptData), 4));
  TRY(load_contract(&in->accounts[1], in, &k));
  TRY(load_config(&in->accounts[2], in, &c));
  REQUIRE(in->accounts[0].is_signer, E_SIGNER_MISSING);
  REQUIRE(same(in->accounts[0].key, &k->worker), E_WORKER);
  REQUIRE(k->state == WORKING || k->state == CLAIMED || k->state == CARRIED, E_STATE);
  REQUIRE(d->units <= k->terms.units, E_UNITS);
  build_verdict(c, in, k, SAYS_RIGHT, &d->units);
  TRY(check_signature(&in->accounts[3], &k->requester));
  k->state = PAID;
  k->units = d->units;
  return 0;
}

/* Before a verdict the buyer may object to those who have found the claim right so far, however few: so nobody signs
 * without a look since the others will not. */
NOINLINE u64 carry_in_part(const Input *in, Contract *k) {
  u8 signed_by;
  Config *c;
  TRY(load_config(&in->accounts[4], in, &c));
  TRY(find_precompile(&in->accounts[5]));
  build_verdict(c, in, k, SAYS_RIGHT, &k->units);
  REQUIRE(WORK->statements && WORK->statements <= SIGNERS_MAX, E_SIGNATURES);
  TRY(read_jurors(k, &signed_by));
  carry(k, signed_by);
  return 0;
}

/* Accounts: requester (signer), contract, its purse, Roll; before a verdict also config and Instructions sysvar. */
NOINLINE u64 object(const Input *in) {
  const ObjectData *d = (const ObjectData *)in->data;
  Contract *k;
  Purse *p;
  REQUIRE(in->length == sizeof(ObjectData), E_INSTRUCTION_LENGTH);
  REQUIRE(in->count == 4 || in->count == 6, E_ACCOUNTS_COUNT);
  TRY(load_contract(&in->accounts[1], in, &k));
  REQUIRE(in->accounts[0].is_signer, E_SIGNER_MISSING);
  REQUIRE(same(in->accounts[0].key, &k->requester), E_REQUESTER);
  TRY(load_purse(&in->accounts[2], in, &k->requester, &p));
  REQUIRE(k->state == (in->count == 4 ? CARRIED : CLAIMED), E_STATE);
  if (k->state == CLAIMED) TRY(carry_in_part(in, k));
  REQUIRE(d->step && d->step <= (u64)k->units + k->fault, E_STEP);
  u64 bond = k->terms.price / BOND_SHARE + FEES_LAID * k->terms.fee;
  REQUIRE(p->balance >= bond, E_BALANCE);
  TRY(read_clock());
  p->balance -= bond;
  k->state = OBJECTED;
  k->since = now();
  k->step = d->step;
  k->bond = bond;
  return note(k, REDRAWS + 1, &in->accounts[3], in);
}
