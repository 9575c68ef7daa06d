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
		burstRow("answers a second with 64 callers in each pod", whole, "limited", "answers/s"),
		burstRow("answers a second with unlimited callers", whole, "unlimited", "answers/s"),
		burstRow("the ratio of unlimited to limited callers", ratio, "unlimited", "of-limited"),
		burstRow("jobs a second, with unlimited callers", whole, "unlimited", "jobs/s"),
		burstRow("outbox messages a second, with unlimited callers", whole, "unlimited", "messages/s"),
		burstRow("the longest pause of jobs or messages, in seconds", tenths, "unlimited", "stall-s"),
		burstRow("seconds until the latency is normal again", whole, "unlimited", "recovery-s"),
		burstRow("errors other than busy", whole, "unlimited", "other-errors"),
	}}},
}

func burstRow(label string, format func(benchmark, unit string) cell, phase, unit string) row {
	r := line(label)
	for _, backend := range []string{"sqlite", "postgres", "mongo"} {
		r.cells = append(r.cells, format("burst/Burst/"+backend+"/"+phase, unit))
	}
	return r
}
