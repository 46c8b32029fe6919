# The driver for redis-rb 5 and 4; libraries.py describes the protocol.
require "json"

OLD = ARGV[0] == "redis-rb-4"
gems = Dir["#{ENV.fetch("UNPACKED")}/#{OLD ? "bookworm" : "trixie"}/usr/share/rubygems-integration/all/gems/*/lib"]
abort "#{ARGV[0]} is not there: `.ci/redis --full` fetches it" if gems.empty?
$LOAD_PATH.unshift(*gems)
require "redis"
require "redis-clustering" unless OLD

class Driver
  def connect(to)
    access = { username: to["user"], password: to["password"] }.compact
    access.update(ssl: true, ssl_params: { ca_file: to["ca"] }) if to["ca"]
    nodes = to["ports"].map { |port| { host: to["host"], port: port } }
    @client = OLD ? client4(to, nodes, access) : client5(to, nodes, access)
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

  def client5(to, nodes, access)
    options = { **access, protocol: to["protocol"], timeout: 30 }
    case to["mode"]
    # Without this option the client forgets all nodes but the master, and cannot find a new master when it dies.
    when "cluster" then Redis::Cluster.new(nodes: nodes, connect_with_original_config: true, **options)
    when "sentinel"
      login = { sentinel_username: to["user"], sentinel_password: to["password"] }
      Redis.new(name: "raftkv", sentinels: nodes, role: :master, db: to["db"], **login, **options)
    else Redis.new(**nodes.first, db: to["db"], **options)
    end
  end

  def client4(to, nodes, access)
    nodes = nodes.map { |node| node.merge(access) }
    where = case to["mode"]
            when "cluster" then { cluster: nodes }
            when "sentinel" then { host: "raftkv", sentinels: nodes, role: :master, db: to["db"] }
            else { **nodes.first, db: to["db"] }
            end
    Redis.new(**access, **where, timeout: 30)
  end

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
