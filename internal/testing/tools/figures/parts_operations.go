package main

var consolePart = part{
	name: "console", group: timed, servers: onRAMDisk,
	runs: []run{
		bench("internal/testing/cost", "Console$/./^(overview|triggers|stuck|waiting|running|completed|cancelled|search|story|bulk)$", 5),
	},
	tables: []table{{section: "The console", columns: bothDatabases, rows: []row{
		onBoth("overview", amount, "cost/Console/DB/overview", "ms/page"),
		onBoth("job kinds", amount, "cost/Console/DB/triggers", "ms/page"),
		onBoth("a list of jobs", listsOfJobs, "cost/Console/DB/", "ms/page"),
		onBoth("search", amount, "cost/Console/DB/search", "ms/page"),
		onBoth("a job's timeline", amount, "cost/Console/DB/story", "ms/page"),
		onBoth("the preview of a bulk action", amount, "cost/Console/DB/bulk", "ms/page"),
	}}},
}

func listsOfJobs(prefix, unit string) cell {
	return span(unit, prefix+"stuck", prefix+"waiting", prefix+"running", prefix+"completed", prefix+"cancelled")
}

// schemasPart only counts, but it is timed: on a busy machine, the workers poll more often for each order.
var schemasPart = part{
	name: "schemas", group: timed, servers: onRAMDisk,
	runs: []run{bench("examples/tenants", "StatementCache$", 1000)},
	tables: []table{{
		section: "Many schemas on Postgres",
		columns: []string{"statements on a connection", "round trips for an order and its job, including the workers' polls", "memory of a server process"},
		rows:    []row{statementCache("512"), statementCache("4096")},
	}},
}

func statementCache(capacity string) row {
	benchmark := "tenants/StatementCache/" + capacity
	return line(capacity, amount(benchmark, "statements/conn"), amount(benchmark, "trips/op"), text("%s MB", amount(benchmark, "MB/conn")))
}

var telemetryPart = part{
	name: "telemetry", group: timed, servers: onRAMDisk,
	runs: []run{bench("observe/otel", "Commit$", 20_000)},
	tables: []table{{section: "Telemetry", columns: []string{"1 caller", "64 callers"}, rows: []row{
		line("fewer commits per second",
			text("%s%%", tenths("otel/Commit/callers=1", "lost-%")),
			text("%s%%", tenths("otel/Commit/callers=64", "lost-%")),
		),
	}}},
}

var buildPart = part{
	name: "build", group: timed,
	runs: []run{bench("bench", "Build$", 1), bench("bench", "BuildOfTypes$", 1).repeated(5)},
	tables: []table{{section: "Build", columns: []string{"countersign", "River"}, rows: []row{
		buildCost("CPU time of the first build", "%s s", "s-first"),
		buildCost("CPU time of a build after an edit", "%s s", "s-edit"),
		buildCost("added to the binary", "%s MB", "MB"),
	}}, {section: "Compiling your own types", columns: []string{"CPU time after an edit", "machine code"}, rows: []row{
		costOfTypes("30 job kinds", "kinds"),
		costOfTypes("10 flows, each with four steps and five types", "flows"),
		costOfTypes("10 hosts of state machines", "hosts"),
		costOfTypes("10 calls of `once.Do`", "answers"),
	}}},
}

func costOfTypes(label, name string) row {
	benchmark := "bench/BuildOfTypes/" + name
	return line(label, text("%s s", tenths(benchmark, "s-edit")), text("%s kB", amount(benchmark, "kB")))
}

func buildCost(label, layout, unit string) row {
	return line(label, text(layout, amount("bench/Build/countersign", unit)), text(layout, amount("bench/Build/river", unit)))
}
