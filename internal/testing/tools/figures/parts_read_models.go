package main

var nearAndDistant = []string{"SQLite", "Postgres", "distant Postgres"}

var commandsPart = part{
	name: "commands", group: timed,
	runs: []run{bench("bench/readmodels", "Owners$", 5)},
	tables: []table{{section: "Owners and read models", columns: nearAndDistant, rows: []row{
		withBaselines("commands", "Owners", "command"),
		withBaselines("commands from four processes", "Owners", "commandOfFour").withoutFirstCell(),
		withBaselines("reads of a state", "Owners", "state"),
	}}},
}

func (r row) withoutFirstCell() row {
	r.cells[0] = nil
	return r
}

var readModelsPart = part{
	name: "read-models", group: timed,
	runs: []run{
		bench("bench/readmodels", "CatchUp$", 3),
		bench("bench/readmodels", "CommandDuringRebuild$", 300),
	},
	tables: []table{
		{section: "Owners and read models", columns: nearAndDistant, rows: []row{
			withBaselines("events of `eventlog.NewTxPageObserver`", "CatchUp", "NewTxPageObserver"),
			withBaselines("events of `eventlog.NewTxObserver`", "CatchUp", "NewTxObserver"),
			withBaselines("events of `projection.NewTxPages`", "CatchUp", "NewTxPages"),
			withBaselines("the same, with one event for each owner", "CatchUp", "NewTxPagesOfOneEvent"),
			withBaselines("events of `projection.NewTx`", "CatchUp", "NewTx"),
			withBaselines("the same, with a `Concurrency` of 16", "CatchUp", "ConcurrentNewTx"),
		}},
		{section: "Commands during a rebuild", columns: bothDatabases, rows: []row{
			duringRebuild("NewTxPageObserver"), duringRebuild("NewTxObserver"), duringRebuild("NewTxPages"), duringRebuild("NewTx"),
		}},
	},
}

// withBaselines returns a row for nearAndDistant, with our rate and its ratios to both baselines.
func withBaselines(label, benchmark, variant string) row {
	cellOf := func(database, distance string) cell {
		name := "readmodels/" + benchmark + "/" + database + "/" + variant + "/" + distance
		return text("%s (%s, %s)", rate(name, "ours/s"), ratio(name, "x-hallgren"), ratio(name, "x-plain"))
	}
	return line(label, cellOf("sqlite", "near"), cellOf("postgres", "near"), cellOf("postgres", "distant"))
}

func duringRebuild(builder string) row {
	cellOf := func(database string) cell {
		name := "readmodels/CommandDuringRebuild/" + database + "/" + builder
		return text("%s / %s", amount(name, "p50-ms"), amount(name, "p99-ms"))
	}
	return line("`"+builder+"`", cellOf("sqlite"), cellOf("postgres"))
}

var livePart = part{
	name: "live", group: timed,
	runs: []run{bench("bench/readmodels", "Live$", 1)},
	tables: []table{costsOf("Five live projections", []string{"`NewTx`", "`NewTxPages`", "hallgren"},
		[]lifeCost{{label: "round trips", unit: "trips"}, serverCost, clientCost, {label: "median lag, in ms", unit: "ms-p50"}},
		"readmodels/Live/NewTx", "readmodels/Live/NewTxPages", "readmodels/Live/hallgren")},
}

var rebuildPart = part{
	name: "rebuild", group: timed,
	runs: []run{bench("bench/readmodels", "Rebuild$", 1)},
	tables: []table{{section: "Rebuilding from a million events", columns: bothDatabases, rows: []row{
		timeAndMemory("`NewTxPageObserver`, 100,000 events", "NewTxPageObserver/events=100000"),
		timeAndMemory("`NewTxPageObserver`, 1,000,000 events", "NewTxPageObserver/events=1000000"),
		timeAndMemory("`NewTxPages`, 100,000 events", "NewTxPages/events=100000"),
		timeAndMemory("`NewTxPages`, 1,000,000 events", "NewTxPages/events=1000000"),
	}}},
}

func timeAndMemory(label, variant string) row {
	cellOf := func(database string) cell {
		name := "readmodels/Rebuild/" + database + "/" + variant
		return text("%s s, %s MiB", amount(name, "s"), amount(name, "MiB"))
	}
	return line(label, cellOf("sqlite"), cellOf("postgres"))
}
