// Prints how the library named by the argument reports refusals. See tests/clients/README.md.
const name = process.argv[2];
const library = require(name);
const { hostname, port } = new URL(`tcp://${process.env.ADDR}`);
const address = { host: hostname, port: Number(port) };
const job = Number(process.env.FOREIGN_JOB);

/**
 * @param {string} command
 * @param {Promise<unknown>} result
 * @returns {Promise<void>}
 */
async function report(command, result) {
  try {
    console.log(`${command} returns ${await result}`);
  } catch (error) {
    console.log(`${command} fails: ${error}`);
  }
}

/** @returns {Promise<void>} */
async function main() {
  const client = name === 'jackd' ? new (library.default ?? library)() : new library.Client(address);
  await client.connect(address);
  if (process.env.LIST_ONLY) {
    // jackd returns the YAML text unparsed.
    const tubes = await client.listTubes();
    for (const tube of name === 'jackd' ? tubes.match(/(?<=^- ).*/gm) : tubes) {
      const stats = await client.statsTube(tube);
      console.log(`ok ${tube} ${name === 'jackd' ? stats.match(/jobs-ready: (\d+)/)[1] : stats['current-jobs-ready']}`);
    }
    process.exit(0);
  }
  await client.use('foreign');
  await client.watch('foreign');
  await report('put', client.put('refused'));
  await report('reserve', client.reserve());
  await report('delete', client.delete(job));
  await report('stats-job', client.statsJob(job));
  await client.use('own');
  await client.put('allowed');
  console.log('ok allowed command');
  process.exit(0);
}

main();
