# Sidekiq runs an immediate and a scheduled job, which store their results with dalli. Exits with 0 if both results arrive.
#     sidekiq_jobs.rb REDIS MEMCACHE     the ports of a pair with a {tag}, and of one that speaks memcached's protocol
require "dalli"
require "sidekiq/cli"
require "sidekiq/launcher"
require "timeout"

ENV["REDIS_URL"] = "redis://127.0.0.1:#{ARGV[0]}"
TIMEOUT_S = 90
CACHE = Dalli::Client.new("127.0.0.1:#{ARGV[1]}", namespace: rand.to_s, socket_timeout: TIMEOUT_S)

class Double
  include Sidekiq::Worker

  def perform(number) = CACHE.set(number.to_s, 2 * number)
end

Sidekiq.configure_server { |config| config.redis = { timeout: TIMEOUT_S } }
options = Sidekiq.respond_to?(:default_configuration) ? Sidekiq.default_configuration : Sidekiq.options
options.merge!(queues: ["default"], concurrency: 2, poll_interval_average: 0.2)
Sidekiq::Launcher.new(options).run
Double.perform_async(1)
Double.perform_in(1, 2)
Timeout.timeout(TIMEOUT_S) { sleep 0.1 until CACHE.get_multi("1", "2") == { "1" => 2, "2" => 4 } }
exit!(0)
