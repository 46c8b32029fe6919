<?php
// The phpredis driver; libraries.py describes the protocol.

class Driver
{
    private Redis|RedisCluster $client;
    private object $to;

    function connect($to)
    {
        $this->to = $to;
        $login = $to->user ? [$to->user, $to->password] : $to->password;
        $tls = $to->ca ? ["cafile" => $to->ca] : null;
        if ($to->mode == "cluster") {
            $seeds = array_map(fn($port) => "$to->host:$port", $to->ports);
            $this->client = new RedisCluster(null, $seeds, 5, 30, false, $login, ...($tls ? [$tls] : []));
            return;
        }
        $this->client = new Redis();
        $this->client->connect(($tls ? "tls://" : "") . $to->host, $to->ports[0], 30, null, 0, 30, $tls ? ["stream" => $tls] : []);
        if ($login) {
            $this->client->auth($login);
        }
        $this->client->select($to->db);
    }

    function close() { $this->client->close(); }
    function create($key, $value, $seconds) { return $this->client->set($key, $value, ["nx", "ex" => $seconds]); }
    function get($key) { return self::nullable($this->client->get($key)); }
    function mget($keys) { return array_map(self::nullable(...), $this->client->mget($keys)); }
    function ttl($key) { return $this->client->ttl($key); }
    function delete($keys) { return $this->client->del($keys); }
    function incr($key) { return $this->client->incr($key); }
    function transaction($key, $times) { return self::count($this->client->multi(), $key, $times); }

    function pipeline($key, $times)
    {
        if ($this->client instanceof Redis) {
            return self::count($this->client->pipeline(), $key, $times);
        }
        // RedisCluster has no pipelines.
        return array_merge(...array_map(fn() => [$this->call("incr", $key), $this->call("get", $key)], range(1, $times)));
    }

    function scan($pattern)
    {
        $node = $this->client instanceof Redis ? [] : [$this->client->_masters()[0]];
        [$cursor, $keys] = [null, []];
        do {
            array_push($keys, ...($this->client->scan($cursor, ...[...$node, $pattern, 2]) ?: []));
        } while ($cursor);
        return $keys;
    }

    // phpredis returns false for most error replies, and keeps their text.
    function call($operation, ...$arguments)
    {
        if ($operation == "connect" || $operation == "close") {
            return $this->$operation(...$arguments);
        }
        $this->client->clearLastError();
        try {
            $result = $this->$operation(...$arguments);
        } catch (RedisClusterException $error) {
            // RedisCluster asks only masters for a new master. A new object, as in PHP's next request, asks the seeds.
            $this->connect($this->to);
            throw $error;
        }
        $error = $this->client->getLastError();
        return $error ? throw new RuntimeException($error) : $result;
    }

    private static function count($batch, $key, $times)
    {
        for ($i = 0; $i < $times; $i++) {
            $batch->incr($key)->get($key);
        }
        return $batch->exec() ?: throw new RuntimeException("the batch failed");
    }

    private static function nullable($value) { return $value === false ? null : $value; }
}

ini_set("display_errors", "stderr");
$driver = new Driver();
while ($line = fgets(STDIN)) {
    try {
        $answer = ["result" => $driver->call(...json_decode($line))];
    } catch (Exception $error) {
        $answer = ["error" => $error->getMessage()];
    }
    echo json_encode($answer), "\n";
}
