//go:build unix

package faults

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/remote/internal/cluster"
	"github.com/stretchr/testify/require"
)

// A cell is a row with all that can vary.
type cell struct {
	row         row
	language    language
	httpVersion int
	database    string
	mistake     string // of a wrong worker, or ""
}

func (c cell) name() string {
	if c.mistake != "" {
		return "wrong_worker/" + c.mistake
	}
	return fmt.Sprintf("%s/%s/http%d/%s", c.row.name, c.language.name, c.httpVersion, c.database)
}

// fixtures are made once for all cells.
type fixtures struct {
	serverProgram string
	emptySQLite   []byte // creating the tables would be a third of a cell's work
}

func prepare(t *testing.T) fixtures {
	at := processes.Place{Kind: "sqlite", Name: filepath.Join(t.TempDir(), "empty.db")}
	db, err := at.Open(t.Context())
	require.NoError(t, err)
	require.NoError(t, db.Close())
	require.NoFileExists(t, at.Name+"-wal")
	empty, err := os.ReadFile(at.Name)
	require.NoError(t, err)
	return fixtures{cluster.BuildServer(t), empty}
}

// test runs a cell, and repeats it if a slow machine can explain its failure.
//
// A worker trusts a message for four seconds. If it or its server gets no processor for that long, it must stop its handlers, and the
// job can lose an attempt. That is correct, but no row expects it. So a row fails for a [surprise] only if each try has one. A
// [defect] counts at once, unless the test has seen the machine stand still.
func (c cell) test(t *testing.T, shared fixtures) {
	for try := 1; ; try++ {
		stalls := watchStalls()
		f := c.try(t, shared)
		hasStalled := stalls()
		switch {
		case f == nil && c.mistake != "":
			t.Fatalf("the row %s has noticed nothing", c.row.name)
		case f == nil, c.mistake != "" && strings.Contains(f.message, mistakes[c.mistake].verdict):
			return
		case try == *tries, f.severity == defect && !hasStalled:
			t.Fatalf("try %d: %s\n%s", try, f.message, f.evidence)
		}
		fmt.Printf("%s is repeated: %s\n", t.Name(), f.message) // t.Log is only shown with -v
	}
}

// starting limits the cells that start their processes. That is nearly all their work, and would slow down the rows under way.
var starting = make(chan struct{}, runtime.GOMAXPROCS(0))

func (c cell) try(t *testing.T, shared fixtures) (f *failure) {
	starting <- struct{}{}
	hasStarted := sync.OnceFunc(func() { <-starting })
	defer hasStarted()
	processes.AtPlace(t, c.database, func(t *testing.T, at processes.Place) {
		if c.database == "sqlite" {
			require.NoError(t, os.WriteFile(at.Name, shared.emptySQLite, 0o600))
		}
		file, err := os.OpenFile(filepath.Join(t.TempDir(), "books"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
		require.NoError(t, err)
		defer file.Close()
		r := &trial{cell: c, t: t, books: books{t, file}, orders: t.TempDir(), mayStop: map[string]bool{}, hasStarted: hasStarted}
		r.Cluster = cluster.New(t, shared.serverProgram, at)
		r.proxy = startProxy(r.Servers[0].Address)
		defer r.stop()
		r.StartServer(0)
		f = r.run()
	})
	return f
}

// watchStalls watches the test's own clock until the function that it returns is called. That reports whether a short sleep has
// taken half of the second that a worker has to stop a handler.
func watchStalls() (end func() (hasStalled bool)) {
	const nap, stall = 200 * time.Millisecond, 500 * time.Millisecond
	done := make(chan struct{})
	result := make(chan bool)
	go func() {
		hasStalled := false
		for last := time.Now(); ; {
			select {
			case <-done:
				result <- hasStalled || time.Since(last) > nap+stall
				return
			case <-time.After(nap):
			}
			now := time.Now()
			hasStalled = hasStalled || now.Sub(last) > nap+stall
			last = now
		}
	}()
	return func() bool {
		close(done)
		return <-result
	}
}
