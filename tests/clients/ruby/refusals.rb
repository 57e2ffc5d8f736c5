# Prints how beaneater reports refusals. See tests/clients/README.md.
require 'beaneater'

#: (String) { () -> Object } -> void
def report(command)
  puts "#{command} returns #{yield.inspect}"
rescue StandardError => e
  puts "#{command} fails: #{e.class}"
end

client = Beaneater.new(ENV.fetch('ADDR'))
if ENV.key?('LIST_ONLY')
  client.tubes.all.each { |tube| puts "ok #{tube.name} #{tube.stats.current_jobs_ready}" }
  exit
end
job = Beaneater::Job.new(client, id: ENV.fetch('FOREIGN_JOB'))
client.tubes.watch!('foreign')
report('put') { client.tubes['foreign'].put('refused') }
report('reserve') { client.tubes.reserve }
report('delete') { job.delete }
report('stats-job') { job.stats }
client.tubes['own'].put('allowed')
puts 'ok allowed command'
