# redis-rb; libraries.py describes the lines.
require "json"
require "redis"

class Driver
  def connect(to)
    access = { username: to["user"], password: to["password"] }.compact
    access.update(ssl: true, ssl_params: { ca_file: to["ca"] }) if to["ca"]
    nodes = to["ports"].map { |port| { host: to["host"], port: port, **access } }
    where = case to["mode"]
            when "cluster" then { cluster: nodes }
            when "sentinel" then { host: "raftkv", sentinels: nodes, role: :master, db: to["db"] }
            else { **nodes.first, db: to["db"] }
            end
    @client = Redis.new(**access, **where, timeout: 30)
    nil
  end

  def close
    @client.close
    nil
  end

  def create(key, value, seconds) = @client.set(key, value, nx: true, ex: seconds)
  def get(key) = @client.get(key)
  def mget(keys) = @client.mget(*keys)
  def ttl(key) = @client.ttl(key)
  def delete(keys) = @client.del(*keys)
  def incr(key) = @client.incr(key)
  def pipeline(key, times) = @client.pipelined { |batch| count(batch, key, times) }
  def transaction(key, times) = @client.multi { |batch| count(batch, key, times) }
  def scan(pattern) = @client.scan_each(match: pattern, count: 2).to_a
  def role = @client.call("role").first

  private

  def count(batch, key, times)
    times.times do
      batch.incr(key)
      batch.get(key)
    end
  end
end

Encoding.default_external = Encoding::UTF_8
$stdout.sync = true
driver = Driver.new
$stdin.each_line do |line|
  puts JSON.generate(result: driver.public_send(*JSON.parse(line)))
rescue StandardError => e
  puts JSON.generate(error: "#{e.class}: #{e.message}")
end
