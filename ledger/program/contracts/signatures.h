/* Checks signatures over 40-byte messages that the program builds from the contract's current state. An award is
 * thus invalid for any other worker or terms, and an approval for any other claim or chain.
 *
 * The Ed25519 precompile directly before our instruction verifies the signatures. It can read keys, signatures and
 * messages from any instruction, so only entries within its own data are accepted. This ensures that the program
 * reads the same bytes that were verified.
 */
#pragma once
#include "checks.h"

#define MESSAGE_BYTES 40
#define PRECOMPILE_SELF 0xffff
#define PRECOMPILE_HEAD 2

typedef struct {
  u16 signature_at, signature_instruction, key_at, key_instruction, message_at, message_length, message_instruction;
} PrecompileEntry; /* 14 bytes */

/* Set WORK->message to "CYX3", u32 kind, sha256(genesis | program | WORK->job | worker | extra slices). The caller
 * has stored `more` extra slices from WORK->slices[4] on. */
NOINLINE void build_message(const Config *c, const Input *in, u64 kind, const Key *worker, u64 more) {
  WORK->slices[0] = (Slice){&c->genesis, sizeof(Key)};
  WORK->slices[1] = (Slice){in->program, sizeof(Key)};
  WORK->slices[2] = (Slice){&WORK->job, sizeof(Key)};
  WORK->slices[3] = (Slice){worker, sizeof(Key)};
  sol_sha256(WORK->slices, 4 + more, WORK->message + 8);
  write_u64(WORK->message, 0x33585943 | kind << 32);
}

INLINE void build_award(const Config *c, const Input *in, const Key *requester, const Key *worker, const Terms *t) {
  hash_job(requester, t);
  WORK->slices[4] = (Slice){t, sizeof(Terms)};
  build_message(c, in, SAYS_AWARD, worker, 1);
}

/* Build the message with which a juror approves the open claim. */
INLINE void build_approval(const Config *c, const Input *in, const Contract *k) {
  hash_job(&k->requester, &k->terms);
  WORK->slices[4] = (Slice){&k->claims, 4};
  WORK->slices[5] = (Slice){&k->claim_units, 4};
  WORK->slices[6] = (Slice){&k->digest, sizeof(Key)};
  build_message(c, in, SAYS_APPROVAL, &k->worker, 3);
}

INLINE void build_acceptance(const Config *c, const Input *in, const Contract *k, const u32 *units) {
  hash_job(&k->requester, &k->terms);
  WORK->slices[4] = (Slice){units, 4};
  build_message(c, in, SAYS_ACCEPTANCE, &k->worker, 1);
}

INLINE int same_message(const u8 *p) {
  for (int i = 0; i < MESSAGE_BYTES; i += 8)
    if (read_u64(p + i) != read_u64(WORK->message + i)) return 0;
  return 1;
}

/* Point WORK->precompile at the data of the precompile directly before the current instruction.
 *
 * The sysvar holds a u16 count and a u16 offset per instruction. Each instruction is a u16 account count, 33 bytes
 * per account, the program id, a u16 length and the data. The last two bytes are the current instruction's index. */
NOINLINE u64 find_precompile(const Account *sysvar) {
  const u8 *p = sysvar->data;
  REQUIRE(same(sysvar->key, &INSTRUCTIONS_SYSVAR), E_INSTRUCTIONS_ADDRESS);
  u64 current = read_u16(p + sysvar->length - 2);
  REQUIRE(current, E_PRECOMPILE_MISSING);
  const u8 *before = p + read_u16(p + 2 * current);
  before += 2 + 33UL * read_u16(before);
  REQUIRE(same(before, &ED25519_PRECOMPILE), E_PRECOMPILE_MISSING);
  WORK->precompile = (Slice){before + 34, read_u16(before + 32)};
  WORK->statements = before[34];
  return 0;
}

/* Require that entry `i` signs WORK->message, and return its signer. `i` must be below WORK->statements. */
NOINLINE u64 read_signer(u64 i, const Key **out) {
  const u8 *data = WORK->precompile.data;
  const PrecompileEntry *e = (const PrecompileEntry *)(data + PRECOMPILE_HEAD) + i;
  REQUIRE(e->signature_instruction == PRECOMPILE_SELF, E_PRECOMPILE_FOREIGN);
  REQUIRE(e->key_instruction == PRECOMPILE_SELF, E_PRECOMPILE_FOREIGN);
  REQUIRE(e->message_instruction == PRECOMPILE_SELF, E_PRECOMPILE_FOREIGN);
  REQUIRE(e->message_length == MESSAGE_BYTES, E_PRECOMPILE_LENGTH);
  REQUIRE(same_message(data + e->message_at), E_MESSAGE);
  *out = (const Key *)(data + e->key_at);
  return 0;
}

/* Require exactly one signature over WORK->message, made by `key`. */
NOINLINE u64 check_signature(const Account *sysvar, const Key *key) {
  const Key *signer;
  TRY(find_precompile(sysvar));
  REQUIRE(WORK->statements == 1, E_SIGNATURES);
  TRY(read_signer(0, &signer));
  REQUIRE(same(signer, key), E_SIGNER_STRANGER);
  return 0;
}
