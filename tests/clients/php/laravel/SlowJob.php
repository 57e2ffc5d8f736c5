<?php

use Illuminate\Contracts\Queue\ShouldQueue;

/** A job that takes JOB_SECONDS. See tests/clients/README.md for the lines that it prints. */
class SlowJob implements ShouldQueue
{
    public function __construct(public string $key)
    {
    }

    public function handle(): void
    {
        echo "run $this->key\n";
        sleep((int) getenv('JOB_SECONDS'));
    }

    public function failed(): void
    {
        echo "failed $this->key\n";
    }
}
