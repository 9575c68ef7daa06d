package main

import "fmt"

var fleetRun = run{
	folder:     "bench/fleet",
	flags:      "-test.run=^$ -test.bench=. -test.benchtime=1x",
	smokeFlags: "-test.short -for=300ms -slow=1 -freeze=1s",
}

var fleetPart = part{
	name: "fleet", group: timed,
	runs: []run{fleetRun.with("-test.skip=./mongo")},
	tables: []table{
		backlogTable,
		{section: "Pods under a light load", columns: []string{"statements, 1 pod", "statements, 32 pods", "latency, 1 pod", "latency, 32 pods"}, rows: []row{
			fleetJobs.light(), fleetLimit.light(), fleetRiver.light(), fleetDefaultRiver.light(),
		}},
		{section: "A frozen pod", columns: []string{"seconds"}, rows: []row{
			fleetJobs.frozen(), fleetRiver.frozen(), fleetLimit.frozen(), fleetPerKey.frozen(), fleetFlows.frozen(),
			fleetRelays.frozen(), fleetRemote.frozen(),
		}},
		{section: "Pods that start together", columns: []string{"seconds", "warnings"}, rows: []row{
			fleetJobs.start(), fleetRiver.start(), fleetPerKey.start(), fleetKinds.start(),
		}},
	},
}

// fleetSizes are the pods of the columns of backlogTable.
var fleetSizes = []int{1, 8, 32}

var backlogTable = table{section: "Many pods", columns: []string{"1 pod", "8 pods", "32 pods"}, rows: []row{
	fleetJobs.backlog(), fleetRiver.backlog(), fleetLimit.backlog(),
	fleetPerKey.backlogEnds(), fleetFlows.backlogEnds(), fleetRelays.backlogEnds(), fleetRemote.backlogEnds(),
}}

// A fleetWorkload has a name in bench/fleet, and a label on the page.
type fleetWorkload struct{ name, label string }

var (
	fleetJobs         = fleetWorkload{"jobs", "jobs without a limit"}
	fleetRiver        = fleetWorkload{"river", "River, tuned"}
	fleetDefaultRiver = fleetWorkload{"river-default", "River with its defaults"}
	fleetLimit        = fleetWorkload{"limit", "jobs with a `Concurrency` of 2,000"}
	fleetPerKey       = fleetWorkload{"per-key", "jobs with a per-key limit"}
	fleetKinds        = fleetWorkload{"kinds", "20 job kinds, each with a `Concurrency` of 2,000"}
	fleetFlows        = fleetWorkload{"flows", "flows of one step"}
	fleetRelays       = fleetWorkload{"relays", "outbox messages without keys"}
	fleetRemote       = fleetWorkload{"remote", "remote workers, four per server"}
	fleetMongo        = fleetWorkload{"mongo", "MongoDB, jobs without a limit"}
	fleetMongoLimit   = fleetWorkload{"mongo-limit", "MongoDB, jobs with a `Concurrency` of 2,000"}
)

func (w fleetWorkload) benchmark(scenario string, pods int) string {
	return fmt.Sprintf("fleet/%s/%s/pods=%d", scenario, w.name, pods)
}

func (w fleetWorkload) shareOfIdeal(pods int) cell {
	return ratio(w.benchmark("Backlog", pods), "of-ideal")
}

func (w fleetWorkload) backlog() row {
	r := line(w.label)
	for _, pods := range fleetSizes {
		r.cells = append(r.cells, w.shareOfIdeal(pods))
	}
	return r
}

// backlogEnds has only the smallest and the largest fleet.
func (w fleetWorkload) backlogEnds() row {
	return line(w.label, w.shareOfIdeal(1), nil, w.shareOfIdeal(32))
}

func (w fleetWorkload) light() row {
	one, many := w.benchmark("Light", 1), w.benchmark("Light", 32)
	latency := func(benchmark string) cell {
		return text("%s / %s", whole(benchmark, "p50-ms"), whole(benchmark, "p95-ms"))
	}
	return line(w.label, amount(one, "statements/item"), amount(many, "statements/item"), latency(one), latency(many))
}

func (w fleetWorkload) frozen() row {
	prefix := func(gaveUp float64) string {
		if gaveUp > 0 {
			return "more than "
		}
		return ""
	}
	benchmark := w.benchmark("Frozen", 8)
	return line(w.label, text("%s%s", figure(prefix, benchmark, "gave-up"), tenths(benchmark, "stall-s")))
}

func (w fleetWorkload) start() row {
	benchmark := w.benchmark("Start", 32)
	return line(w.label, tenths(benchmark, "start-s"), whole(benchmark, "warnings"))
}
