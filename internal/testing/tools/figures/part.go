package main

import (
	"fmt"
	"slices"
	"strings"
)

// A part is what runs on one set of servers, and the figures that come from it.
type part struct {
	name    string
	group   group
	servers []string // flags of testservers; without any, it starts Postgres and MongoDB on the disk
	install string   // a script that installs other programs which the part runs
	runs    []run
	tables  []table
	// isAlwaysLong says that it has no tiny size. A smoke test runs it only if it is named.
	isAlwaysLong bool
}

type group string

const (
	timed   group = "timed"   // needs a quiet machine
	counted group = "counted" // can run beside other work
	noGroup group = ""
)

var onRAMDisk = []string{"-tmpfs"}

// allParts are in the order in which they run.
var allParts = []part{
	lifePart, messagesPart, oncePart, batchesPart, jobsPart, ownTransactionPart, limitsPart, fleetPart, burstPart, remotePart, languagesPart, flowsPart, roundsPart, replayPart, outboxPart,
	mongoPart, ownersPart, commandsPart, readModelsPart, livePart, rebuildPart, growthPart, claimsPart, consolePart, schemasPart, telemetryPart, brokersPart, brokerBatchesPart, buildPart, failoverPart, countsPart,
	roundsSizePart, heapPart, idlePart, shardsPart,
}

// chooseParts returns the parts that are named, or whose group is. Without names, it returns all.
func chooseParts(names []string, isSmokeTest bool) ([]part, error) {
	known := []string{string(timed), string(counted)}
	var chosen []part
	for _, p := range allParts {
		known = append(known, p.name)
		isInGroup := len(names) == 0 || slices.Contains(names, string(p.group))
		isTooLong := isSmokeTest && p.isAlwaysLong
		if slices.Contains(names, p.name) || (isInGroup && !isTooLong) {
			chosen = append(chosen, p)
		}
	}
	for _, name := range names {
		if !slices.Contains(known, name) {
			return nil, fmt.Errorf("%q is none of these groups and parts: %s", name, strings.Join(known, " "))
		}
	}
	return chosen, nil
}

// A run is one call of a test binary.
type run struct {
	folder     string
	flags      string // divided at spaces
	smokeFlags string // are added in a smoke test
	env        []string
}

// bench runs some benchmarks for a number of iterations. A smoke test makes a hundredth of those, and at least one. The pattern must
// match from the start of a name, so that "Work$" doesn't also run BenchmarkLimitedWork.
func bench(folder, pattern string, iterations int) run {
	return run{
		folder:     folder,
		flags:      fmt.Sprintf("-test.run=^$ -test.bench=^Benchmark%s -test.benchtime=%dx", pattern, iterations),
		smokeFlags: fmt.Sprintf("-test.short -test.count=1 -test.benchtime=%dx", max(iterations/100, 1)),
	}
}

// repeated is for a benchmark that gives each side only one turn. Its figure is the median of the repetitions.
func (r run) repeated(times int) run { return r.with(fmt.Sprint("-test.count=", times)) }

func (r run) with(flag string) run {
	r.flags += " " + flag
	return r
}

// A table says what fills some cells of a table on the page.
type table struct {
	section string   // the nearest heading above it
	columns []string // the headers of the cells
	rows    []row
}

// A row has a cell for each of its table's columns. A nil cell is left as it is.
type row struct {
	label string // the text of the first column
	cells []cell
}

func line(label string, cells ...cell) row { return row{label, cells} }

// headlines returns rows of the table with which the manual's page begins. Their figures are in no other table.
func headlines(rows ...row) table {
	return table{section: "Headline figures", columns: bothDatabases, rows: rows}
}

var bothDatabases = []string{"SQLite", "Postgres"}

// onBoth returns a row for bothDatabases. Each "DB" in the benchmark's name stands for the database.
func onBoth(label string, cellOf func(benchmark, unit string) cell, benchmark, unit string) row {
	return line(label,
		cellOf(strings.ReplaceAll(benchmark, "DB", "sqlite"), unit),
		cellOf(strings.ReplaceAll(benchmark, "DB", "postgres"), unit),
	)
}
