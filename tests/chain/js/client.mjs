// Generates a client from the IDL; it reads accounts and builds an instruction: node client.mjs <input.json>
import { readFileSync } from 'node:fs';
import { pathToFileURL } from 'node:url';
import { renderVisitor } from '@codama/renderers-js';
import { address, createNoopSigner } from '@solana/kit';
import { createFromJson } from 'codama';
import { build } from 'esbuild';

const input = JSON.parse(readFileSync(process.argv[2], 'utf8'));
const idl = createFromJson(readFileSync(input.idl, 'utf8'));
await idl.accept(renderVisitor(input.folder, { generatedFolder: 'src', syncPackageJson: false, formatCode: false }));
const outfile = `${input.folder}/client.mjs`;
await build({
  entryPoints: [`${input.folder}/src/index.ts`], outfile, bundle: true, format: 'esm', platform: 'node', logLevel: 'error',
  nodePaths: [`${import.meta.dirname}/node_modules`],
});
const client = await import(pathToFileURL(outfile).href);

const bytes = (hex) => new Uint8Array(Buffer.from(hex, 'hex'));
const { config, purse, roll, contract } = input.accounts;
const program = { programAddress: address(input.program) };
const sent = ({ programAddress, data, accounts }) => ({ program: programAddress, data, accounts: accounts.map((a) => [a.address, a.role]) });
const [worker, claimed, claimConfig, ownPurse, treasuryPurse, claimedRoll] = input.claim.accounts.map((key) => address(key));
const claim = client.getClaimInstruction(
  {
    worker: createNoopSigner(worker), contract: claimed, config: claimConfig, workerPurse: ownPurse, treasuryPurse,
    roll: claimedRoll, number: 2, units: 7, digest: bytes(input.claim.digest),
  },
  program,
);
const [, started, requesterPurse, workerPurse, startConfig] = input.start.accounts.map((key) => address(key));
const { terms } = input.start;
const start = client.getStartInstruction(
  {
    worker: createNoopSigner(worker), contract: started, requesterPurse, workerPurse, config: startConfig,
    terms: { ...terms, pool: bytes(terms.pool), specHash: bytes(terms.specHash) },
  },
  program,
);
const kept = client.getContractDecoder().decode(bytes(contract));
const [contractPda] = await client.findContractPda({ job: bytes(input.job) }, program);
const found = {
  config: client.getConfigDecoder().decode(bytes(config)),
  purse: client.getPurseDecoder().decode(bytes(purse)),
  roll: client.getRollDecoder().decode(bytes(roll)),
  contract: kept,
  contractPda,
  claim: sent(claim),
  start: sent(start),
  codes: Object.keys(client).filter((name) => name.startsWith('CYX_CONTRACTS_ERROR__')).map((name) => client[name]),
};
const plain = (_, value) =>
  typeof value === 'bigint' ? value.toString() : value instanceof Uint8Array ? Buffer.from(value).toString('hex') : value;
console.log(JSON.stringify(found, plain));
