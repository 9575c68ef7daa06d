package main

import "slices"

const (
	languageWorkSection   = "Python and TypeScript"
	languageRecordSection = "Enqueueing jobs"
	languageStartSection  = "From the commit to the handler"

	languageWork   = "bench/LanguagesWork/"
	languageRecord = "bench/LanguagesRecord/"
	languageStart  = "bench/LanguagesStart/"
)

var languagesPart = part{
	name: "languages", group: timed,
	install: "bench/languages/install.sh",
	runs:    []run{bench("bench", "Languages", 1)},
	tables: slices.Concat(
		usageTables(languageWorkSection, languageWork, "the worker", []languageSide{
			{"countersign, Python, plain", "python-plain", ""},
			{"Procrastinate, plain", "procrastinate-plain", "python-plain"},
			{"countersign, Python, `async`", "python-async", ""},
			{"Procrastinate, `async`", "procrastinate-async", "python-async"},
			{"countersign, TypeScript", "typescript", ""},
			{"Graphile Worker without batches", "graphile", "typescript"},
			{"Graphile Worker with a local queue of 33", "graphile-small-batches", "typescript"},
			{"countersign, TypeScript, concurrency of 500", "typescript-tuned", ""},
			{"Graphile Worker with a local queue of 500", "graphile-large-batches", "typescript-tuned"},
		}),
		usageTables(languageRecordSection, languageRecord, "the caller", []languageSide{
			{"`insert_job`, 1 caller", "callers=1/python", ""},
			{"Procrastinate's `defer`, 1 caller", "callers=1/procrastinate", "callers=1/python"},
			{"`insert_job`, 16 callers", "callers=16/python", ""},
			{"Procrastinate's `defer`, 16 callers", "callers=16/procrastinate", "callers=16/python"},
			{"`insertJob`, 1 caller", "callers=1/typescript", ""},
			{"Graphile Worker's `add_job`, 1 caller", "callers=1/graphile", "callers=1/typescript"},
			{"`insertJob`, 16 callers", "callers=16/typescript", ""},
			{"Graphile Worker's `add_job`, 16 callers", "callers=16/graphile", "callers=16/typescript"},
		}),
		[]table{{section: languageStartSection, columns: bothDatabases, rows: []row{
			startLine("Python, median", "ms-p50", "python-plain", "Procrastinate", "procrastinate-plain"),
			startLine("Python, maximum", "ms-max", "python-plain", "Procrastinate", "procrastinate-plain"),
			startLine("TypeScript, median", "ms-p50", "typescript", "Graphile", "graphile"),
			startLine("TypeScript, maximum", "ms-max", "typescript", "Graphile", "graphile"),
		}}},
	),
}

// roundsOf returns the pattern that matches all rounds of one side of a benchmark.
func roundsOf(prefix, side string) string { return prefix + side + "/round=*" }

func throughputRatio(prefix, ours, peer string) cell {
	return quotient(medianOf(roundsOf(prefix, ours), "jobs/s"), medianOf(roundsOf(prefix, peer), "jobs/s"))
}

// A languageSide is a row with the rate and the CPU time of one program.
type languageSide struct {
	label, name string
	ours        string // for a peer, the name of the side that it is compared with
}

// usageTables fills one table of the page. Its column of ratios is a table of its own here, because only that can be behind.
func usageTables(section, prefix, program string, sides []languageSide) []table {
	usages := table{section: section, columns: []string{"jobs per second", program, "the server", "Postgres", "in all"}}
	ratios := table{section: section, columns: []string{"ratio"}}
	for _, s := range sides {
		rounds := roundsOf(prefix, s.name)
		var server cell
		if s.ours == "" {
			server = amount(rounds, "server-µs")
		} else {
			ratios.rows = append(ratios.rows, line(s.label, throughputRatio(prefix, s.ours, s.name)))
		}
		usages.rows = append(usages.rows,
			line(s.label, rate(rounds, "jobs/s"), amount(rounds, "program-µs"), server, amount(rounds, "postgres-µs"), amount(rounds, "total-µs")))
	}
	return []table{usages, ratios}
}

func startLine(label, unit, ours, peerLabel, peer string) row {
	return line(label,
		text("%s ms", amount(languageStart+"sqlite/"+ours, unit)),
		text("%s ms ("+peerLabel+" %s)", amount(languageStart+"postgres/"+ours, unit), amount(languageStart+"postgres/"+peer, unit)),
	)
}
