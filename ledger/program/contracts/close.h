/* The instructions that end a contract.
 *
 * notice: the buyer limits the worker to one more claim.
 * close: either party ends the contract, which refunds the unspent price.
 * release: the buyer deletes the account, which until then records what was paid and who holds the result.
 */
#pragma once
#include "money.h"

/* Accounts: buyer (signer), contract. */
NOINLINE u64 notice(const Input *in) {
  Contract *k;
  TRY(check_form(in, 1, 2));
  TRY(load_signed(in, &k));
  REQUIRE(same(in->accounts[0].key, &k->requester), E_REQUESTER);
  REQUIRE(!k->notice_slot, E_NOTICE_GIVEN);
  k->notice_slot = now();
  return 0;
}

/* Return the first slot in which a buyer that has given notice may close. */
INLINE u64 closable_from(const Contract *k, const Config *c) {
  if (k->claim_units) return k->claim_slot + k->terms.judging_slots;
  return (k->notice_slot > k->paid_slot ? k->notice_slot : k->paid_slot) + c->notice;
}

/* It moves no lamports, because that would fail after a rise in rent.
 * Accounts: those of load_deal, signed by either party, then the buyer's purse. */
NOINLINE u64 close(const Input *in) {
  const Key *signer = in->accounts[0].key;
  Deal deal;
  Purse *buyer;
  TRY(check_form(in, 1, 6));
  TRY(load_deal(in, &deal));
  Contract *k = deal.k;
  TRY(load_purse(&in->accounts[5], in, &k->requester, &buyer));
  if (!same(signer, &k->worker)) {
    REQUIRE(same(signer, &k->requester), E_STRANGER);
    REQUIRE(k->notice_slot, E_NOTICE_MISSING);
    REQUIRE(now() >= closable_from(k, deal.c), E_CLOSE_EARLY);
  }
  forfeit(&deal);
  buyer->balance += k->terms.price - k->spent;
  k->closed = 1;
  return 0;
}

/* The data are zeroed and the account is handed to the System program, so that lamports sent to it within the same
 * transaction revive an empty account and not a contract. Accounts: buyer (signer), contract, its purse. */
NOINLINE u64 release(const Input *in) {
  const Account *contract = &in->accounts[1], *purse = &in->accounts[2];
  Contract *k;
  Purse *buyer;
  TRY(check_form(in, 1, 3));
  REQUIRE(in->accounts[0].is_signer, E_SIGNER_MISSING);
  TRY(load_contract(contract, in, &k));
  REQUIRE(same(in->accounts[0].key, &k->requester), E_REQUESTER);
  TRY(load_purse(purse, in, &k->requester, &buyer));
  REQUIRE(k->closed, E_NOT_CLOSED);
  *purse->lamports += *contract->lamports;
  *contract->lamports = 0;
  clear_words(k, sizeof(Contract));
  write_u64(contract->data - 8, 0); /* the account's length, where the loader reads it back */
  copy_key(contract->owner, &SYSTEM_PROGRAM);
  return 0;
}
