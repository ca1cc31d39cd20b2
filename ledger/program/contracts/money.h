/* Prices, deposits and payments. Money only moves between numbers in purses and contracts, so nothing that a third
 * party owns can block a payment.
 */
#pragma once
#include "checks.h"

typedef struct { /* the accounts of every instruction that can end a claim */
  Contract *k;
  Config *c;
  Purse *worker, *treasury;
} Deal;

/* Load the first five accounts: a signer, an open contract, config, and the purses of worker and treasury. */
NOINLINE u64 load_deal(const Input *in, Deal *deal) {
  TRY(load_signed(in, &deal->k));
  TRY(load_config(&in->accounts[2], in, &deal->c));
  TRY(load_purse(&in->accounts[3], in, &deal->k->worker, &deal->worker));
  return load_purse(&in->accounts[4], in, &deal->c->treasury, &deal->treasury);
}

NOINLINE u64 load_workers_deal(const Input *in, Deal *deal) {
  TRY(load_deal(in, deal));
  REQUIRE(same(in->accounts[0].key, &deal->k->worker), E_WORKER);
  return 0;
}

/* Add to a track record counter, saturating instead of wrapping. */
INLINE void grow(u64 *counter, u64 by) { *counter = *counter + by < by ? ~0UL : *counter + by; }

/* floor(price * units / all) for units <= all, without a product above 64 bits. */
NOINLINE u64 share(u64 price, u64 units, u64 all) { return price / all * units + price % all * units / all; }

/* Return the price of the next `units` unpaid units. */
INLINE u64 price_of(const Contract *k, u64 units) {
  return share(k->terms.price, k->paid_units + units, k->terms.units) - k->spent;
}

/* Return the deposit that the open claim locks. */
NOINLINE u64 deposit_of(const Deal *deal) {
  u64 divisor = deal->c->deposit_divisor ? deal->c->deposit_divisor : FORMER_DIVISOR;
  return SIGNERS_MAX * deal->k->terms.fee + price_of(deal->k, deal->k->claim_units) / divisor;
}

/* Return the approvals that pay the open claim: a majority of its jury, or an older contract's lower quorum. */
INLINE u64 approvals_needed(const Contract *k) {
  u64 majority = k->jurors / 2 + 1;
  return k->terms.quorum && k->terms.quorum < majority ? k->terms.quorum : majority;
}

/* Return the part of `fees` that exceeds 9 % of `price`. */
INLINE u64 shortfall(u64 price, u64 fees) {
  u64 covered = price / 10 - price / 100;
  return fees > covered ? fees - covered : 0;
}

/* End the open claim and unlock its deposit. */
NOINLINE void end_claim(const Deal *deal) {
  deal->worker->at_risk -= deposit_of(deal);
  deal->k->claim_units = 0;
  deal->k->jurors = 0;
}

/* End any open claim unpaid, and slash its deposit to the treasury. */
NOINLINE void forfeit(const Deal *deal) {
  if (!deal->k->claim_units) return;
  u64 deposit = deposit_of(deal);
  grow(&deal->worker->failed, price_of(deal->k, deal->k->claim_units));
  end_claim(deal);
  deal->worker->stake -= deposit;
  deal->treasury->balance += deposit;
}

/* Pay the next `units`. The worker gets 90 % minus the shortfall of `fees`. The caller distributes `fees`, and the
 * treasury gets the rest. A worker that owes more than it earns pays from the deposit that was just unlocked. */
NOINLINE void pay(const Deal *deal, u64 units, u64 fees) {
  u64 price = price_of(deal->k, units), earned = price - price / 10, owed = shortfall(price, fees);
  if (earned > owed) deal->worker->balance += earned - owed;
  else deal->worker->stake -= owed - earned;
  deal->treasury->balance += price / 10 + owed - fees;
  grow(&deal->worker->done, price);
  deal->k->paid_units += units;
  deal->k->spent += price;
  deal->k->claim_slot = 0;
}

/* Store the last claim's digest as the contract's result, and clear the list of signers. */
INLINE void keep_result(Contract *k) {
  copy_key(&k->result, &k->digest);
  k->signer_count = 0;
}
