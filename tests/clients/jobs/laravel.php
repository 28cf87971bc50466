<?php
// The Laravel driver of run.py. It uses the worker of `artisan queue:work`, without the rest of the framework.
use Illuminate\Contracts\Debug\ExceptionHandler;
use Illuminate\Queue\{Capsule\Manager, Worker, WorkerOptions};

// Debian's Laravel may be older than its PHP.
error_reporting(E_ALL & ~E_DEPRECATED);
ini_set('display_errors', 'stderr');
foreach (['Queue', 'Redis', 'Events', 'Bus'] as $component) {
    require_once "Illuminate/$component/autoload.php";
}

class Planned extends Exception {}

class Check
{
    use Illuminate\Queue\InteractsWithQueue;

    public function __construct(public array $data) {}

    public function handle()
    {
        $fails = $this->data['flaky'] && $this->attempts() === 1;
        printf("%s %d %s\n", $fails ? 'failed' : 'ran', $this->data['id'], sha1($this->data['body']));
        if ($fails) {
            throw new Planned();
        }
    }
}

class Handler implements ExceptionHandler
{
    public function report(Throwable $e) { echo $e instanceof Planned ? '' : "$e\n"; }
    public function shouldReport(Throwable $e) { return true; }
    public function render($request, Throwable $e) {}
    public function renderForConsole($output, Throwable $e) {}
}

[, $role, $port, $queue] = $argv;
$manager = new Manager();
$app = $manager->getContainer();
$events = new Illuminate\Events\Dispatcher($app);
$redis = new Illuminate\Redis\RedisManager($app, 'phpredis', ['default' => ['host' => '127.0.0.1', 'port' => (int) $port]]);
$app->instance('redis', $redis);
$app->instance(Illuminate\Contracts\Events\Dispatcher::class, $events);
$app->instance(Illuminate\Contracts\Container\Container::class, $app);
$app->instance(Illuminate\Contracts\Bus\Dispatcher::class, new Illuminate\Bus\Dispatcher($app));
$manager->addConnection(['driver' => 'redis', 'connection' => 'default', 'queue' => $queue, 'retry_after' => 90, 'block_for' => 1]);

// phpredis turns an error reply into `false`, which Laravel ignores.
$reportHiddenError = function () use ($redis) {
    if ($error = $redis->connection()->client()->getLastError()) {
        exit("$error\n");
    }
};

if ($role === 'worker') {
    $events->listen(Illuminate\Queue\Events\Looping::class, $reportHiddenError);
    $worker = new Worker($manager->getQueueManager(), $events, new Handler(), fn () => false);
    exit($worker->daemon('default', $queue, new WorkerOptions(backoff: 1, memory: 1024, sleep: 0, maxTries: 2)));
}
while ($line = fgets(STDIN)) {
    $jobs = array_map(fn ($data) => new Check($data), json_decode($line, true));
    count($jobs) === 1 ? $manager->getConnection()->push($jobs[0]) : $manager->getConnection()->bulk($jobs);
    $reportHiddenError();
    echo "sent\n";
}
