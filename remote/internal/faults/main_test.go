//go:build unix

package faults

import (
	"flag"
	"fmt"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
)

var (
	form           = flag.String("form", "", "short or full; without it, only a few rows run, and only in Go")
	python         = flag.String("python", "python3", "the interpreter that has the package")
	nginxProgram   = flag.String("nginx", "/usr/sbin/nginx", "the program")
	haproxyProgram = flag.String("haproxy", "/usr/sbin/haproxy", "the program, which only the full form needs")
	tries          = flag.Int("tries", 3, "how often a row runs at most, if a slow machine can explain its failures")
	patience       = flag.Duration("patience", 2*time.Minute, "how long a row waits for one thing; it only guards against a hang")
)

func TestMain(m *testing.M) {
	if plan := os.Getenv(planVariable); plan != "" {
		if err := runWorker(plan); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	m.Run()
}

// A language is a worker's program.
type language struct {
	name    string
	command []string
	isGRPC  bool
}

var goWorker = language{name: "go", command: os.Args[:1]}

// chooseCells returns the cells of the form, in the order of the table.
func chooseCells(t *testing.T) (cells []cell) {
	isChosen := map[string]func(cell) bool{"": cell.isInPlainTest, "short": cell.isInShortForm, "full": cell.isInFullForm}[*form]
	if isChosen == nil {
		t.Fatalf("-form is %q, and must be short or full", *form)
	}
	languages := []language{
		goWorker,
		{name: "python", command: []string{*python, "testdata/worker.py"}},
		{name: "typescript", command: []string{"node", "testdata/worker.mjs"}},
		{name: "grpc", command: goWorker.command, isGRPC: true},
		{name: "asyncio", command: []string{*python, "testdata/worker.py", "async"}},
	}
	for _, r := range table {
		for _, l := range languages {
			for _, version := range []int{1, 2} {
				for _, database := range processes.Kinds {
					c := cell{row: r, language: l, httpVersion: version, database: database}
					if c.isPossible() && isChosen(c) {
						cells = append(cells, c)
					}
				}
			}
		}
	}
	if *form != "" {
		cells = append(cells, wrongWorkers()...)
	}
	return cells
}

func (c cell) has(t tag) bool { return c.row.tags&t != 0 }

func (c cell) isPossible() bool {
	if c.has(notInGo) && (c.language.name == goWorker.name || c.language.isGRPC) {
		return false
	}
	if c.language.isGRPC {
		return c.httpVersion == 2 && (!c.has(needsBalancer) || c.has(overGRPC))
	}
	return c.httpVersion == 2 || !c.has(onlyHTTP2)
}

func (c cell) isInPlainTest() bool {
	if c.database != "sqlite" && !tier.IsThorough() {
		return false
	}
	if c.has(overGRPC) {
		return c.has(eachDatabase) && c.language.isGRPC
	}
	return c.has(eachDatabase) && c.language.name == goWorker.name && c.httpVersion == 1
}

func (c cell) isInShortForm() bool {
	isVariant := (c.language.isGRPC && !c.has(overGRPC)) || c.language.name == "asyncio"
	return !isVariant && !c.has(onlyFull) && c.database == "sqlite" && (c.httpVersion == 1 || c.has(alsoHTTP2|onlyHTTP2))
}

func (c cell) isInFullForm() bool {
	return c.database == "sqlite" || (c.database == "postgres" && c.httpVersion == 1 && !c.has(needsBalancer))
}

func TestFaults(t *testing.T) {
	shared := prepare(t)
	// The cells mostly wait, and t.Parallel would run only one for each core. A database server limits the connections.
	places := map[string]chan struct{}{"sqlite": make(chan struct{}, 32), "postgres": make(chan struct{}, 6), "mongo": make(chan struct{}, 6)}
	cells := chooseCells(t)
	var running sync.WaitGroup
	for database, taken := range places {
		running.Go(func() {
			for _, c := range cells {
				if c.database != database {
					continue
				}
				taken <- struct{}{}
				running.Go(func() {
					defer func() { <-taken }()
					t.Run(c.name(), func(t *testing.T) { c.test(t, shared) })
				})
			}
		})
	}
	running.Wait()
}
