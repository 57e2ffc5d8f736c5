// Drives the Laravel application in the current directory, and reads Laravel's own records.

const { execFile, spawn } = require('node:child_process');
const { once } = require('node:events');
const { appendFileSync, copyFileSync, readFileSync, writeFileSync } = require('node:fs');
const { promisify } = require('node:util');

const TIMEOUT_MS = 120_000;

/**
 * Returns all output of a command, which must succeed.
 * @param {string} command Its words are separated by spaces.
 * @param {Record<string, string>} [variables]
 */
async function run(command, variables) {
  const [program, ...words] = command.split(' ');
  const options = { env: { ...process.env, ...variables }, timeout: TIMEOUT_MS };
  const { stdout, stderr } = await promisify(execFile)(program, words, options).catch((error) => {
    // Artisan prints its errors to the standard output.
    throw new Error(error.message + error.stdout);
  });
  return stdout + stderr;
}

function install() {
  copyFileSync(`${__dirname}/../clients/php/recipes/incidents.php`, 'routes/incidents.php');
  appendFileSync('routes/console.php', "require 'routes/incidents.php';\n");
  writeFileSync('journal', '');
}

/** @param {string} queue @param {'succeed' | 'sleep' | 'throw'} behavior */
const setBehavior = (queue, behavior) => writeFileSync(`behavior-${queue}`, behavior);

/** @param {string} words The queue, the number of jobs and any options. @param {Record<string, string>} [variables] */
const send = (words, variables) => run(`php artisan incidents:send ${words}`, variables);

/**
 * Runs a worker for a number of jobs.
 * @param {string} queue
 * @param {'succeed' | 'throw'} behavior
 * @param {number} jobs
 * @param {Record<string, string>} [variables]
 */
async function work(queue, behavior, jobs, variables) {
  setBehavior(queue, behavior);
  await run(`php artisan queue:work --queue=${queue} --max-jobs=${jobs} --stop-when-empty --sleep=0`, variables);
}

/** @param {string} queues @param {number} [port] By default, the worker connects to the proxy. */
function startWorker(queues, port = 11400) {
  const child = spawn('php', ['artisan', 'queue:work', `--queue=${queues}`, '--sleep=1'], {
    env: { ...process.env, BEANSTALKD_PORT: String(port) },
    stdio: 'ignore',
  });
  const exited = once(child, 'exit');
  process.on('exit', () => child.kill('SIGKILL'));
  return {
    pid: child.pid,
    /** @param {NodeJS.Signals} signal */
    async stop(signal) {
      child.kill(signal);
      await exited;
    },
  };
}

/** Counts one of Laravel's events. @param {string} event For example, `low started`. */
const countEvents = (event) =>
  readFileSync('journal', 'utf8')
    .split('\n')
    .filter((line) => line === event).length;

/** Returns the UUIDs in the table `failed_jobs`. @param {string} queue @returns {Promise<string[]>} */
const failedJobs = async (queue) => JSON.parse(await run(`php artisan incidents:failed ${queue}`));

module.exports = { TIMEOUT_MS, countEvents, failedJobs, install, run, send, setBehavior, startWorker, work };
