# Prints how beaneater reports refusals. See tests/clients/README.md.
require 'beaneater'

#: (String) { () -> Object } -> void
def report(command)
  puts "#{command} returns #{yield.inspect}"
rescue StandardError => e
  puts "#{command} fails: #{e.class}"
end

client = Beaneater.new(ENV.fetch('ADDR'))
job = Beaneater::Job.new(client, id: ENV.fetch('FOREIGN_JOB'))
client.tubes.watch!('foreign')
report('put') { client.tubes['foreign'].put('refused') }
report('reserve') { client.tubes.reserve }
report('delete') { job.delete }
report('stats-job') { job.stats }
client.tubes['own'].put('allowed')
puts 'ok allowed command'
