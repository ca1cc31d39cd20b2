/* judge_inconclusive: jurors found a step just beyond its tolerance, so the claim is neither right nor false.
 *
 * It takes as many signatures as RIGHT would, and only the worker may send it. So it is never easier for a worker to
 * keep its stake this way than to be paid, and a buyer cannot use it to avoid paying. Signatures of RIGHT count, too:
 * jurors on both sides of the tolerance still form a quorum.
 */
#pragma once
#include "verdict.h"

/* Signatures of INCONCLUSIVE come first, at least one; the remaining ones are of RIGHT. Sets a bit in `out` for each. */
NOINLINE u64 read_split_jury(const Contract *k, u8 *out) {
  const Key *signer;
  for (u64 i = 0; i < WORK->statements; i++) {
    if (i && read_signer(i, &signer)) name_message(SAYS_RIGHT, k->draw);
    TRY(read_juror(k, i, out));
  }
  return 0;
}

/* Accounts: worker (signer), contract, config, Instructions sysvar. */
NOINLINE u64 judge_inconclusive(const Input *in) {
  Config *c;
  Contract *k;
  TRY(check_form(in, 1, 4));
  TRY(load_contract(&in->accounts[1], in, &k));
  TRY(load_config(&in->accounts[2], in, &c));
  REQUIRE(in->accounts[0].is_signer, E_SIGNER_MISSING);
  REQUIRE(same(in->accounts[0].key, &k->worker), E_WORKER);
  REQUIRE(k->state == CLAIMED || k->state == OBJECTED, E_STATE);
  TRY(find_precompile(&in->accounts[3]));
  build_verdict(c, in, k, SAYS_INCONCLUSIVE, &k->units);
  TRY(read_split_jury(k, &k->decided));
  REQUIRE(WORK->statements == needed(k, SAYS_RIGHT), E_SIGNATURES);
  k->state = k->state == CLAIMED ? INCONCLUSIVE : DISMISSED; /* an objection has to prove that the claim is false */
  return 0;
}
