<?php
// Prints how Pheanstalk reports refusals. See tests/clients/README.md.

declare(strict_types=1);

require_once 'Pheanstalk/autoload.php';

use Pheanstalk\JobId;
use Pheanstalk\Pheanstalk;

function report(string $command, callable $call): void
{
    try {
        echo "$command returns " . json_encode($call()) . "\n";
    } catch (Exception $error) {
        echo "$command fails: " . (new ReflectionClass($error))->getShortName() . ": {$error->getMessage()}\n";
    }
}

$address = parse_url('tcp://' . getenv('ADDR'));
$job = new JobId((int) getenv('FOREIGN_JOB'));
$client = Pheanstalk::create($address['host'], $address['port']);
if (getenv('LIST_ONLY')) {
    foreach ($client->listTubes() as $tube) {
        echo "ok $tube {$client->statsTube($tube)['current-jobs-ready']}\n";
    }
    exit;
}
$client->useTube('foreign');
$client->watchOnly('foreign');
report('put', fn (): mixed => $client->put('refused'));
report('reserve', fn (): mixed => $client->reserveWithTimeout(0));
report('delete', fn (): mixed => $client->delete($job));
report('stats-job', fn (): mixed => $client->statsJob($job));
$client->useTube('own');
$client->put('allowed');
echo "ok allowed command\n";
