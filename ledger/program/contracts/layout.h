/* The byte layout of accounts and instructions. Offsets are on the left, and integers are little-endian.
 *
 * A Purse is a key's escrow account, a Roll is a pool's juror registry, and a Place is one registration in it.
 *
 * Every account begins with its tag and version. Only this program can write its accounts, and it creates each at a
 * single address, so the tag and the stored key identify an account without deriving its address again. Times are in
 * slots, amounts are in micro-CYX, and ids have 32 bytes.
 */
#pragma once
#include "../sol.h"

enum { CONFIG_TAG = 0xD1, PURSE_TAG = 0xD2, ROLL_TAG = 0xD3, CONTRACT_TAG = 0xD4 };
enum { LAYOUT_VERSION = 1, CONTRACT_VERSION = 2 }; /* contracts of version 1: see convert.h */
enum { /* 0, 5, 6 and 8 to 16 were instructions of earlier releases: never reuse a number */
  DEPOSIT = 1, WITHDRAW = 2, STAKE = 3, CHECK_IN = 4, SEAT = 7, CANCEL_AWARDS = 17, INITIALISE = 18, START = 19,
  CLAIM = 20, JUDGE = 21, ACCEPT = 22, NOTICE = 23, CLOSE = 24, RELEASE = 25, CONVERT = 26,
};
enum { SAYS_AWARD = 1, SAYS_APPROVAL = 2, SAYS_ACCEPTANCE = 3 };

#define LOCKS_MAX 8
#define ROLL_MAX 4096
#define JURORS_MAX 7
#define SIGNERS_MAX 4          /* the majority of a full jury */
#define SLOTS_MAX 6480000      /* the longest judging time: 30 days */
#define SLOT_HASHES_MAX 512    /* the slots within which a claim can be seated */
#define FORMER_DIVISOR 3       /* the deposit divisor for a Config of an earlier release */
#define FORMER_CHECK_INS 24    /* divides such a Config's `check_in` of a day into an hour */
#define AMOUNT_MAX ((1UL << 63) / 10000) /* no sum or product here overflows 64 bits */
#define CYX_DECIMALS 6
#define TOKEN_ACCOUNT_BYTES 165
#define MINT_BYTES 82

typedef struct {
  /*   0 */ u8 tag, version, bump;
  /*   3 */ u8 deposit_divisor; /* 0: an earlier release made this Config */
  /*   4 */ u16 short_check_in; /* if nonzero, the `slots` that jurors ask for; a migrated private chain sets it */
  /*   6 */ u8 pad[2];
  /*   8 */ Key genesis; /* the cluster's genesis hash, which a program cannot query */
  /*  40 */ Key mint;
  /*  72 */ Key vault;    /* the token account that backs all purses and contracts */
  /* 104 */ Key treasury; /* receives the network's share; it may not buy, sell or verify */
  /* 136 */ u64 place_stake;
  /* 144 */ u32 notice, unused[2], judging, check_in, place_kept; /* slots */
} Config; /* 168 bytes, PDA ["config"] */

typedef struct {
  /*   0 */ u8 tag, version, pad[6];
  /*   8 */ Key owner;
  /*  40 */ u64 balance, stake;
  /*  56 */ u64 at_risk; /* the part of the stake that is the deposit of open claims */
  /*  64 */ u64 done, failed;
  /*  80 */ u64 newest, used; /* the highest job number, and a bitmap of the last 64, newest in bit 0 */
  /*  96 */ u64 locks[LOCKS_MAX]; /* each locks `place_stake` until `place_kept` after this slot; 0 is unused */
} Purse; /* 160 bytes, PDA ["purse", owner]; never closed, so that no number counts twice */

typedef struct {
  /*   0 */ Key key;
  /*  32 */ u64 since, until;
  /*  48 */ u32 memory_mb, unused;
} Place; /* 56 bytes */

typedef struct {
  /*   0 */ u8 tag, version, pad[2];
  /*   4 */ u32 length;
  /*   8 */ Key pool;
} Roll; /* 40 bytes and `length` places, PDA ["roll", pool] */

typedef struct { /* the award signs a hash of exactly these bytes */
  /*   0 */ u64 number;
  /*   8 */ Key pool, spec_hash;
  /*  72 */ u64 price, fee;
  /*  88 */ u32 units, instalment, memory_mb;
  /* 100 */ u16 min_jury, quorum; /* `quorum` must be 0; in a contract of release 0.4.0, so many approvals suffice */
  /* 104 */ u32 judging_slots;
  /* 108 */ u64 last_slot;
  /* 116 */ u64 work_price; /* the program only stores the fields from here on */
  /* 124 */ u32 work_slots;
  /* 128 */ u64 judged_mflop;
  /* 136 */ u32 fetch_mb;
} __attribute__((packed, aligned(4))) Terms; /* 140 bytes */

typedef struct {
  /*   0 */ u8 tag, version, closed;
  /*   3 */ u8 late_claims; /* number of claims made after the buyer's notice */
  /*   4 */ u8 jurors;      /* size of the open claim's jury */
  /*   5 */ u8 signer_count;
  /*   6 */ u16 roll_length; /* length of the Roll when the open claim was made */
  /*   8 */ Key result;      /* the digest of the last paid claim */
  /*  40 */ Key requester;
  /*  72 */ Key worker;
  /* 104 */ Terms terms;
  /* 244 */ u32 paid_units;
  /* 248 */ u64 spent; /* the contract holds the rest of its price until it is closed */
  /* 256 */ u64 started_slot, paid_slot, notice_slot;
  /* 280 */ u32 claims;      /* number of claims so far, which is also the last claim's number */
  /* 284 */ u32 claim_units; /* 0: no claim is open */
  /* 288 */ u64 claim_slot; /* if nonzero and not before `paid_slot`, the last claim is unpaid */
  /* 296 */ Key digest;
  /* 328 */ u64 seed[2]; /* selects the units to verify: half of the slot hash of the claim's first jury */
  /* 344 */ Key jury[JURORS_MAX]; /* holds a PendingDraw while the open claim has no jury */
  /* 568 */ Key signers[SIGNERS_MAX]; /* the jurors who approved `result` */
} Contract; /* 696 bytes, PDA ["contract", job]; the job's id follows from requester and number */

typedef struct { /* what `claim` leaves for `seat` */
  /*   0 */ Key worker; /* never a juror, so it tells this record from the stale jury that release 0.4.0 left */
  /*  32 */ u8 keeps_seed, count;
  /*  34 */ u16 reserved[JURORS_MAX]; /* `count` Roll indices that stay eligible even if their entries change */
} PendingDraw; /* 48 bytes */

_Static_assert(sizeof(Config) == 168 && sizeof(Purse) == 160 && sizeof(Contract) == 696, "layout");
_Static_assert(sizeof(Place) == 56 && sizeof(Roll) == 40 && sizeof(Terms) == 140, "layout");

/* Instructions. The first byte is the instruction's number; those without a struct have no more than that. */
typedef struct {
  /*   0 */ u8 tag, deposit_divisor, pad[6];
  /*   8 */ Key genesis, treasury;
  /*  72 */ u64 place_stake;
  /*  80 */ u32 notice, judging, check_in, place_kept;
} InitialiseData; /* 96 */

typedef struct {
  /*   0 */ u8 tag, pad[7];
  /*   8 */ u64 amount, lamports;
  /*  24 */ Key owner; /* the owner of the purse that is credited */
} DepositData; /* 56 */

typedef struct {
  /*   0 */ u8 tag, pad[7];
  /*   8 */ u64 amount, lamports;
} WithdrawData; /* 24 */

typedef struct {
  /*   0 */ u8 tag, pad[7];
  /*   8 */ i64 amount; /* a negative amount unstakes */
} StakeData; /* 16 */

typedef struct {
  /*   0 */ u8 tag, pad[1];
  /*   2 */ u16 slots; /* if nonzero, the registration lasts at most this long */
  /*   4 */ u32 place; /* the Roll index for a key without an entry; an index past the end appends */
  /*   8 */ u32 memory_mb;
  /*  12 */ Key pool;
} __attribute__((packed, aligned(4))) CheckInData; /* 44 */

typedef struct {
  /*   0 */ u8 tag, pad[3];
  /*   4 */ Terms terms;
} StartData; /* 144 */

typedef struct {
  /*   0 */ u8 tag, pad[7];
  /*   8 */ u32 number, units;
  /*  16 */ Key digest;
} ClaimData; /* 48 */

typedef struct {
  /*   0 */ u8 tag, pad[3];
  /*   4 */ u32 units;
} AcceptData; /* 8 */

typedef struct {
  /*   0 */ u8 tag, pad[7];
  /*   8 */ u64 number;
} CancelAwardsData; /* 16 */

_Static_assert(sizeof(InitialiseData) == 96 && sizeof(DepositData) == 56 && sizeof(WithdrawData) == 24, "layout");
_Static_assert(sizeof(StakeData) == 16 && sizeof(CheckInData) == 44 && sizeof(StartData) == 144, "layout");
_Static_assert(sizeof(ClaimData) == 48 && sizeof(AcceptData) == 8 && sizeof(CancelAwardsData) == 16, "layout");
