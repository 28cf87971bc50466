# The Sidekiq driver of run.py. Its worker waits on three queues.
require "digest/sha1"
require "json"

ROLE, PORT, QUEUE = ARGV
QUEUES = %w[critical default low].map { |priority| "#{QUEUE}-#{priority}" }
$stdout.sync = true
require "sidekiq"
Redis.silence_deprecations = true if defined?(Redis)
if ROLE == "worker"
  require "sidekiq/cli"
  require "sidekiq/launcher"
end

class Planned < StandardError; end

class Check
  include Sidekiq::Worker

  def perform(job)
    fails = job["flaky"] && !Thread.current[:is_retry]
    $stdout.write("#{fails ? "failed" : "ran"} #{job["id"]} #{Digest::SHA1.hexdigest(job["body"])}\n")
    raise Planned if fails
  end
end

# Sidekiq shows the number of retries only to middleware.
class NoteRetry
  def call(_worker, message, _queue)
    Thread.current[:is_retry] = message.key?("retry_count")
    yield
  end
end

redis = { url: "redis://127.0.0.1:#{PORT}", network_timeout: 15, reconnect_attempts: 0 }
Sidekiq.configure_client { |config| config.redis = redis }
Sidekiq.configure_server do |config|
  config.logger.level = Logger::ERROR
  config.redis = redis
  config.server_middleware { |chain| chain.add(NoteRetry) }
  config.error_handlers.replace([->(error, *) { warn error.full_message unless error.is_a?(Planned) }])
end

if ROLE == "worker"
  # Sidekiq adds up to nine random seconds to any configured delay.
  Sidekiq::JobRetry.prepend(Module.new { def delay_for(*) = 1 }) if Sidekiq::VERSION < "7"
  options = Sidekiq.respond_to?(:default_configuration) ? Sidekiq.default_configuration : Sidekiq.options
  options.merge!(queues: QUEUES, concurrency: 2, poll_interval_average: 0.5)
  Sidekiq::Launcher.new(options).run
  sleep
end

$stdin.each_line do |line|
  jobs = JSON.parse(line)
  queue = QUEUES[jobs[0]["id"] % QUEUES.size]
  if jobs.one?
    Check.set(queue: queue).perform_async(jobs[0])
  else
    Sidekiq::Client.push_bulk("class" => Check, "queue" => queue, "args" => jobs.zip)
  end
  puts "sent"
end
