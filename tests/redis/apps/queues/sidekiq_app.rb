# Sidekiq's producer (run as a program) and worker (`sidekiq -r`). apps.py describes the protocol.
require 'sidekiq'

redis = { url: "redis://127.0.0.1:#{ENV.fetch('PORT')}/0", network_timeout: 30 }
Sidekiq.configure_client { |config| config.redis = redis }
Sidekiq.configure_server { |config| config.redis = redis }

# Never scheduled: Sidekiq moves a due job with two commands, so a failure between them loses it on any server.
class Job
  include Sidekiq::Worker

  def perform(number)
    File.write(ENV.fetch('DONE'), "#{number}\n", mode: 'a')
  end
end

if $PROGRAM_NAME == __FILE__
  $stdout.sync = true
  $stdin.each_line do |line|
    Job.perform_async(Integer(line))
    puts 'ok'
  rescue Redis::BaseError => e
    puts e.message.inspect
  end
end
