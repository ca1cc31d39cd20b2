/* Program-derived addresses, and calls to the System and Token programs.
 *
 * CreateAccount refuses an address that has lamports, so anyone could block an address permanently by funding it
 * first. Such an account is created by transfer, allocate and assign instead.
 */
#pragma once
#include "contracts/errors.h"
#include "contracts/layout.h"
#include "sol.h"

/* Addresses as little-endian words. A test decodes each base58 name beside it. */
static const Key SYSTEM_PROGRAM = {{0, 0, 0, 0}}; /* 11111111111111111111111111111111 */
static const Key TOKEN_PROGRAM = {{ /* TokenkegQfeZyiNwAJbNbGKPFXCWuBvf9Ss623VQ5DA */
    0x93a165d7e1f6dd06, 0xac79ebce46e1cbd9, 0x91375b5fed85b41c, 0xa900ff7e85f58c3a}};
static const Key INSTRUCTIONS_SYSVAR = {{ /* Sysvar1nstructions1111111111111111111111111 */
    0x66d17b1817d5a706, 0xc0c2fd5504d4da35, 0xa57556218fc624c1, 0x000000085fcbbadb}};
static const Key SLOT_HASHES_SYSVAR = {{ /* SysvarS1otHashes111111111111111111111111111 */
    0xaf0a2f1917d5a706, 0x7acc77fbe365f2c6, 0x133bbed029c582da, 0x0000002055002d6e}};
static const Key ED25519_PRECOMPILE = {{ /* Ed25519SigVerify111111111111111111111111111 */
    0xbefb937cd6467d03, 0xff408d838f42f912, 0x648af42749747005, 0x000000804470cafc}};
static const Key UPGRADEABLE_LOADER = {{ /* BPFLoaderUpgradeab1e11111111111111111111111 */
    0xb0a1884e91f6a802, 0x2bae63f73e1510e2, 0xd224c1163db9c200, 0x00008004107a53c0}};

enum { SYSTEM_CREATE = 0, SYSTEM_ASSIGN = 1, SYSTEM_TRANSFER = 2, SYSTEM_ALLOCATE = 8 };
enum { TOKEN_TRANSFER = 3, TOKEN_INITIALIZE_ACCOUNT_3 = 18 };

/* Set the current seeds and signer to [name, id, bump]. `id` and `bump` may be null. */
INLINE void seeds(const char *name, u64 length, const Key *id, const u8 *bump) {
  u64 n = 0;
  WORK->seeds[n++] = (Slice){name, length};
  if (id) WORK->seeds[n++] = (Slice){id, sizeof(Key)};
  if (bump) WORK->seeds[n++] = (Slice){bump, 1};
  WORK->signer = (Signer){WORK->seeds, n};
}
#define SEEDS(name, id, bump) seeds(name, sizeof(name) - 1, id, bump)

/* Require that the current seeds derive the address of `a`, and append the canonical bump to them. */
NOINLINE u64 require_canonical(const Account *a, const Input *in, u8 *bump, u64 error) {
  Key *address = &WORK->hash;
  REQUIRE(!sol_try_find_program_address(WORK->seeds, WORK->signer.count, in->program, address, bump), error);
  REQUIRE(same(a->key, address), error);
  WORK->seeds[WORK->signer.count] = (Slice){bump, 1};
  WORK->signer.count++;
  return 0;
}

INLINE void meta(int i, const Account *a, int writable, int signer) {
  WORK->metas[i] = (Meta){a->key, writable, signer};
}

/* Call `program` with the first `metas` of WORK->metas; `as_pda` signs with the current seeds. */
NOINLINE u64 call(const Key *program, u64 metas, u64 length, u64 as_pda) {
  WORK->call = (Call){program, WORK->metas, metas, WORK->call_data, length};
  return sol_invoke_signed_c(&WORK->call, WORK->input.accounts, WORK->input.count, &WORK->signer, as_pda);
}

NOINLINE u64 token_transfer(const Account *from, const Account *to, const Account *authority, u64 amount, u64 as_pda) {
  if (amount == 0) return 0;
  meta(0, from, 1, 0);
  meta(1, to, 1, 0);
  meta(2, authority, 0, 1);
  WORK->call_data[0] = TOKEN_TRANSFER;
  write_u64(WORK->call_data + 1, amount);
  return call(&TOKEN_PROGRAM, 3, 9, as_pda);
}

/* Compute the rent-exempt minimum for `length` bytes. The threshold is a float; only 1.0 and 2.0 are supported. */
NOINLINE u64 rent_minimum(u64 length, u64 *out) {
  REQUIRE(!sol_get_rent_sysvar(&WORK->rent), E_RENT);
  u64 base = (128 + length) * WORK->rent.lamports_per_byte;
  REQUIRE(WORK->rent.threshold_bits == 0x3ff0000000000000 || WORK->rent.threshold_bits == 0x4000000000000000, E_RENT);
  *out = WORK->rent.threshold_bits == 0x3ff0000000000000 ? base : 2 * base;
  return 0;
}

NOINLINE u64 transfer_lamports(const Account *from, const Account *to, u64 lamports) {
  if (lamports == 0) return 0;
  meta(0, from, 1, 1);
  meta(1, to, 1, 0);
  *(u32 *)WORK->call_data = SYSTEM_TRANSFER;
  write_u64(WORK->call_data + 4, lamports);
  return call(&SYSTEM_PROGRAM, 2, 12, 0);
}

/* Make `a`, which has lamports already, an account of `length` zero bytes with at least `lamports`. */
NOINLINE u64 create_funded(const Account *payer, const Account *a, u64 lamports, u64 length, const Key *owner) {
  if (*a->lamports < lamports) TRY(transfer_lamports(payer, a, lamports - *a->lamports));
  meta(0, a, 1, 1);
  *(u32 *)WORK->call_data = SYSTEM_ALLOCATE;
  write_u64(WORK->call_data + 4, length);
  TRY(call(&SYSTEM_PROGRAM, 1, 12, 1));
  meta(0, a, 1, 1);
  *(u32 *)WORK->call_data = SYSTEM_ASSIGN;
  copy_key(WORK->call_data + 4, owner);
  return call(&SYSTEM_PROGRAM, 1, 36, 1);
}

/* Make `a`, the address of the current seeds, an account of `length` zero bytes that belongs to `owner` and holds
 * `deposit` lamports beside its rent. */
NOINLINE u64 create(const Account *payer, const Account *a, u64 length, const Key *owner, u64 deposit) {
  u64 lamports;
  REQUIRE(same(a->owner, &SYSTEM_PROGRAM) && a->length == 0, E_ACCOUNT_IN_USE);
  REQUIRE(a->is_writable, E_NOT_WRITABLE);
  TRY(rent_minimum(length, &lamports));
  lamports += deposit;
  REQUIRE(*payer->lamports + *a->lamports >= lamports, E_LAMPORTS);
  if (*a->lamports) return create_funded(payer, a, lamports, length, owner);
  meta(0, payer, 1, 1);
  meta(1, a, 1, 1);
  *(u32 *)WORK->call_data = SYSTEM_CREATE;
  write_u64(WORK->call_data + 4, lamports);
  write_u64(WORK->call_data + 12, length);
  copy_key(WORK->call_data + 20, owner);
  return call(&SYSTEM_PROGRAM, 2, 52, 1);
}

/* Make `a`, the address of the current seeds, a token account of `mint` under `authority`. */
NOINLINE u64 create_token_account(const Account *payer, const Account *a, const Account *mint, const Key *authority) {
  TRY(create(payer, a, TOKEN_ACCOUNT_BYTES, &TOKEN_PROGRAM, 0));
  meta(0, a, 1, 0);
  meta(1, mint, 0, 0);
  WORK->call_data[0] = TOKEN_INITIALIZE_ACCOUNT_3;
  copy_key(WORK->call_data + 1, authority);
  return call(&TOKEN_PROGRAM, 2, 33, 0);
}
