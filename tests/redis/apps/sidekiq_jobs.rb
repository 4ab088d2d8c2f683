# Jobs by Sidekiq: run as a program it enqueues them; `sidekiq -r` works on them.
require 'fileutils'
require 'sidekiq'
require 'sidekiq/scheduled'

# Looks for jobs whose time has come each second.
Sidekiq.options[:poll_interval_average] = 1

# Sidekiq takes a due job out of the schedule with one command and queues it with another, so a kill between them loses it with
# any server. The server is killed only while the long job holds this.
SCHEDULE = Mutex.new
Sidekiq.options[:scheduled_enq] = Class.new(Sidekiq::Scheduled::Enq) do
  def enqueue_jobs(*)
    SCHEDULE.synchronize { super }
  end
end

class Job
  include Sidekiq::Worker

  def perform(number)
    folder = ENV.fetch('FOLDER')
    if number == ENV.fetch('LONG').to_i
      SCHEDULE.synchronize do
        FileUtils.touch(File.join(folder, 'begun'))
        sleep 0.02 until File.exist?(File.join(folder, 'go'))
      end
    end
    FileUtils.touch(File.join(folder, 'done', number.to_s))
  end
end

if $PROGRAM_NAME == __FILE__
  jobs = ENV.fetch('JOBS').to_i
  # Some at once, some in a moment.
  jobs.times { |number| number % 4 == 3 ? Job.perform_in(0.05, number) : Job.perform_async(number) }
end
