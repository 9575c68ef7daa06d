package main

import "strings"

var threeDatabases = []string{"SQLite", "Postgres", "MongoDB"}

var limitsPart = part{
	name: "limits", group: timed,
	runs: []run{
		bench("internal/testing/cost", "ClaimUnderLimit$/(sqlite|postgres|mongo)", 10),
		bench("bench", "LimitedWork$", 7),
	},
	tables: []table{
		{section: "Named limits", columns: threeDatabases, rows: []row{
			onEach("rows read with 100,000 jobs behind a full key", "cost/ClaimUnderLimit/DB/backlog", "x-rows"),
			onEach("time with 100,000 jobs behind a full key", "cost/ClaimUnderLimit/DB/backlog", "x-time"),
			onEach("rows read with 100,000 keys", "cost/ClaimUnderLimit/DB/keys", "x-rows"),
			onEach("time with 100,000 keys", "cost/ClaimUnderLimit/DB/keys", "x-time"),
		}},
		{section: "Named limits", columns: threeDatabases, rows: []row{
			onEach("one worker", "bench/LimitedWork/DB/workers=1/keys=false", "x-unlimited"),
			onEach("one worker, a limit per key", "bench/LimitedWork/DB/workers=1/keys=true", "x-unlimited"),
			onEach("four workers", "bench/LimitedWork/DB/workers=4/keys=false", "x-unlimited"),
			onEach("four workers, a limit per key", "bench/LimitedWork/DB/workers=4/keys=true", "x-unlimited"),
		}},
	},
}

// onEach is [onBoth] for ratios on threeDatabases.
func onEach(label, benchmark, unit string) row {
	on := func(database string) cell { return ratio(strings.ReplaceAll(benchmark, "DB", database), unit) }
	return line(label, on("sqlite"), on("postgres"), on("mongo"))
}
