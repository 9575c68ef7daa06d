package main

import "slices"

// A lifeCost is a line of the tables about a message's whole life. Less is better.
type lifeCost struct {
	label, unit string
	heading     string // in the chart
}

var (
	serverCost = lifeCost{"the server's CPU time, in µs", "server-µs", "Server's CPU time, µs"}
	clientCost = lifeCost{"the service's CPU time, in µs", "client-µs", "Service's CPU time, µs"}
	walCost    = lifeCost{"bytes of WAL", "WAL-bytes", "WAL, bytes"}
	lifeCosts  = []lifeCost{
		serverCost,
		clientCost,
		{"commits that write", "commits", "Commits that write"},
		{"rows read", "rows-read", "Rows read"},
		walCost,
		{"median time until the job starts, in ms", "ms-p50", "Until the job starts, ms"},
	}
)

// cost keeps the second decimal of small numbers, in which the commits differ.
func cost(benchmark, unit string) cell {
	return figure(func(value float64) string {
		if value < 3 {
			return formatRatio(value)
		}
		return formatAmount(value)
	}, benchmark, unit)
}

func costTable(section string, columns []string, costs []lifeCost, cellsOf func(unit string) []cell) table {
	t := table{section: section, columns: columns}
	for _, c := range costs {
		t.rows = append(t.rows, line(c.label, cellsOf(c.unit)...))
	}
	return t
}

// costsOf has a column for each benchmark.
func costsOf(section string, columns []string, costs []lifeCost, benchmarks ...string) table {
	return costTable(section, columns, costs, func(unit string) (cells []cell) {
		for _, benchmark := range benchmarks {
			cells = append(cells, cost(benchmark, unit))
		}
		return cells
	})
}

// costRatios has a column for each rival, with its cost divided by ours. So a ratio above 1 is good, as on the whole page.
func costRatios(section string, columns []string, costs []lifeCost, ours string, rivals ...string) table {
	return costTable(section, columns, costs, func(unit string) (cells []cell) {
		for _, rival := range rivals {
			cells = append(cells, quotient(medianOf(rival, unit), medianOf(ours, unit)))
		}
		return cells
	})
}

const (
	steadySection = "At a steady rate"
	noIDsSection  = "Jobs without ids"
	storedSection = "Ten times the records"
	fullSection   = "As fast as it goes"

	life        = "bench/Life/"
	fullLoad    = life + "full/"
	fullWithIDs = life + "full-ids/"
	ourRuns     = "countersign-*"
	keptRuns    = "kept-*" // ours with the default retention, which keeps job ids for ever
	riverRuns   = "river*"

	withIDsColumn = "jobs with ids"
)

var (
	storedCosts = []lifeCost{serverCost, clientCost, walCost}

	steadyTable = costsOf(steadySection, []string{"countersign", "River", "River, tuned"}, lifeCosts,
		life+"steady/countersign", life+"steady/river", life+"steady/river-tuned")

	ourFullRate   = fullRates("countersign", medianOf, ourRuns)
	riverFullRate = fullRates("River with its defaults", medianOf, "river")
	bestFullRate  = fullRates("River with its best settings", largestOf, riverRuns)
	fullTable     = table{section: fullSection, columns: []string{"jobs without ids", withIDsColumn}, rows: []row{
		ourFullRate,
		line("countersign, ids kept for ever", nil, rate(fullWithIDs+keptRuns, "messages/s")),
		riverFullRate,
		fullRates("River with 5 ms between fetches", medianOf, "river-5ms"),
		bestFullRate,
	}}
)

// fullRates returns a row of fullTable, with the rate that choose picks among the runs.
func fullRates(label string, choose func(benchmarks, unit string) value, runs string) row {
	return line(label,
		choose(fullLoad+runs, "messages/s").as(formatRate),
		choose(fullWithIDs+runs, "messages/s").as(formatRate))
}

// fullRatio divides the median rate of some runs under a load by River's best.
func fullRatio(load, runs string) cell {
	return quotient(medianOf(load+runs, "messages/s"), largestOf(load+riverRuns, "messages/s"))
}

func storedTable() table {
	columns := []string{"countersign", "countersign, ten times", "River", "River, ten times"}
	benchmarks := []string{life + "stored-1x/countersign", life + "stored-10x/countersign", life + "stored-1x/river", life + "stored-10x/river"}
	facts := []lifeCost{{label: "messages stored", unit: "stored"}, {label: "rows deleted for 100 that are inserted", unit: "deleted-%"}}
	return costsOf(storedSection, columns, slices.Concat(facts, storedCosts), benchmarks...)
}

func growthOf(unit string) []cell {
	return []cell{quotient(medianOf(life+"stored-10x/countersign", unit), medianOf(life+"stored-1x/countersign", unit))}
}

func steadyRatio(c lifeCost) cell {
	return quotient(medianOf(life+"steady/river-tuned", c.unit), medianOf(life+"steady/countersign", c.unit))
}

var lifePart = part{
	name: "life", group: timed,
	runs: []run{bench("bench", "Life$", 1)},
	tables: []table{
		headlines(
			line("messages per second, from arrival to deletion", nil, fullRatio(fullWithIDs, ourRuns)),
			line("the same, if the id is kept for ever", nil, fullRatio(fullWithIDs, keptRuns)),
			line("the same, if the job has no id", nil, fullRatio(fullLoad, ourRuns)),
			line("the database's CPU time for a message whose job has an id", nil, steadyRatio(serverCost)),
			line("the service's CPU time for such a message", nil, steadyRatio(clientCost)),
		),
		steadyTable,
		costsOf(steadySection, []string{"countersign, ids kept for ever"}, lifeCosts, life+"steady/kept"),
		costsOf(noIDsSection, []string{"countersign", "River"}, lifeCosts, life+"no-ids/countersign", life+"no-ids/river"),
		costRatios(noIDsSection, []string{"ratio to River"}, lifeCosts, life+"no-ids/countersign", life+"no-ids/river"),
		storedTable(),
		costTable(storedSection, []string{"countersign's growth"}, storedCosts, growthOf),
		costRatios(storedSection, []string{"ratio to River, ten times"}, storedCosts, life+"stored-10x/countersign", life+"stored-10x/river"),
		fullTable,
	},
}
