package main

// burstPart sends a service three times as many requests as its database can serve.
var burstPart = part{
	name: "burst", group: timed,
	runs: []run{{
		folder:     "bench/burst",
		flags:      "-test.run=^$ -test.bench=Burst/^(sqlite|postgres|mongo)$ -test.benchtime=1x",
		smokeFlags: "-for=6s",
	}},
	tables: []table{{section: "A burst of requests", columns: []string{"SQLite", "Postgres", "MongoDB"}, rows: []row{
		burstRow("capacity, in answers a second", whole, "capacity", "answers/s"),
		burstRow("answers a second that arrive in time", whole, "timeout", "answers/s"),
		burstRow("their ratio to the capacity", ratio, "timeout", "of-capacity"),
		burstRow("jobs a second", whole, "timeout", "jobs/s"),
		burstRow("outbox messages a second", whole, "timeout", "messages/s"),
		burstRow("the longest pause of jobs or messages, in seconds", tenths, "timeout", "stall-s"),
		burstRow("errors other than busy", whole, "timeout", "other-errors"),
		burstRow("after a short burst: answers for each new client", ratio, "retries", "of-arrivals"),
		burstRow("after a short burst: answers for each attempt", ratio, "retries", "of-attempts"),
	}}},
}

func burstRow(label string, format func(benchmark, unit string) cell, phase, unit string) row {
	r := line(label)
	for _, backend := range []string{"sqlite", "postgres", "mongo"} {
		r.cells = append(r.cells, format("burst/Burst/"+backend+"/"+phase, unit))
	}
	return r
}
