<?php

// The jobs of the workers that Supervisor runs. Each start and end is a line in the file `runs`.

use Illuminate\Contracts\Queue\ShouldQueue;
use Illuminate\Support\Facades\Artisan;

class Supervised implements ShouldQueue
{
    use Illuminate\Foundation\Queue\Queueable;

    public function __construct(public string $name)
    {
    }

    public function handle(): void
    {
        if ($this->name === 'hungry') {
            file_put_contents('hungry-id', $this->job->getJobId());
            echo strlen(str_repeat($this->name, 1 << 27));
        }
        file_put_contents("worker-of-$this->name", getmypid());
        file_put_contents('runs', "started $this->name\n", FILE_APPEND);
        while (file_exists("hold-$this->name")) {
            usleep(20_000);
        }
        file_put_contents('runs', "finished $this->name\n", FILE_APPEND);
    }
}

Artisan::command('supervised {names*}', function (array $names): void {
    foreach ($names as $name) {
        Supervised::dispatch($name)->onQueue('default');
    }
});
