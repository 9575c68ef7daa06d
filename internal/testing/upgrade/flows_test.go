//go:build unix

package upgrade

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/testing/harness/flowshop"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/require"
)

// flowQueue has the flows in the stores of releases.
var flowQueue = countersign.Application("checkouts")

// flows leaves flows at each point where they can rest.
func (f *filling) flows() {
	(&flowshop.Shop{T: f.T, DB: f.db, Scope: flowQueue}).Begin()
}

func readFlows(t *testing.T, db processes.Database, all content) {
	shop := &flowshop.Shop{T: t, DB: db, Scope: flowQueue}
	jobs, err := db.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: flowQueue})
	require.NoError(t, err)
	for _, job := range jobs.Occurrences {
		all["flow "+job.Trigger+"/"+job.IdempotencyID] = shop.Read(job.ID)
	}
}

func finishFlows(t *testing.T, db processes.Database, clock *manualClock) {
	clock.add(flowshop.Pause)
	(&flowshop.Shop{T: t, DB: db, Scope: flowQueue}).Finish()
}

// This is what the tests of the next release will do with its stores.
func TestFlowsOfTheFillGoOn(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	at := newPlace(t, "sqlite")
	clock := newClock(time.Date(2026, 12, 22, 9, 0, 0, 0, time.UTC))
	use(t, at, clock, func(db processes.Database) { fill(t, db, clock) })
	use(t, at, clock, func(db processes.Database) {
		finishFlows(t, db, clock)
		checkRecords(t, db)
	})
}

// The flows begin in each kind of database, and pass through memory to end in the next kind.
func TestFlowsGoOnAfterAnImport(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	for _, kinds := range [][2]string{{"sqlite", "postgres"}, {"postgres", "mongo"}, {"mongo", "sqlite"}} {
		t.Run(kinds[0]+" to "+kinds[1], func(t *testing.T) {
			clock := newClock(time.Now())
			shop := &flowshop.Shop{T: t, Scope: countersign.DefaultScope()}
			between := memory.New()
			use(t, newPlace(t, kinds[0]), clock, func(db processes.Database) {
				shop.DB = db
				shop.Begin()
				require.NoError(t, storeadmin.Import(t.Context(), between.Store, bytes.NewReader(exportOf(t, processes.EngineOf(db)))))
			})
			use(t, importInto(t, kinds[1], exportOf(t, between.Store)), clock, func(db processes.Database) {
				checkRecords(t, db)
				clock.add(flowshop.Pause)
				shop.DB = db
				shop.Finish()
				checkRecords(t, db)
			})
		})
	}
}

// MongoDB limits the size and the duration of a transaction. The second family was pruned before, as far as it has ended.
func TestLargeFamilyIsErased(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	children := 120
	if tier.IsThorough() {
		children = flowstore.MaxEntries / 5 // the full size takes minutes
	}
	album := flow.Define[string, string]("album", flow.Options{})
	scope := countersign.DefaultScope()
	atPlaces(t, []string{"mongo"}, func(t *testing.T, at processes.Place) {
		ctx := t.Context()
		db, err := at.Open(ctx)
		require.NoError(t, err)
		defer func() { require.NoError(t, db.Close()) }()
		w := occurrence.NewWorker(db, scope, occurrence.WorkerOptions{Lease: occurrence.MaxLease})
		album.Handle(w, func(f *flow.Run, input string) (_ string, err error) {
			for i := range children {
				_, err = flowshop.Part.StartChild(f, strconv.Itoa(i), input)
			}
			return input, err
		})
		for _, id := range []string{"kept", "pruned"} {
			_, err := album.Start(ctx, db, flowshop.Private, &occurrence.RecordOptions{ID: id})
			require.NoError(t, err)
			_, err = w.RunDue(ctx)
			require.NoError(t, err)
			if id == "pruned" {
				_, err = db.PruneOccurrences(ctx, occurrence.PruneOccurrences{Scope: scope, State: occurrence.Completed})
				require.NoError(t, err)
			}
			require.GreaterOrEqual(t, len(tablesWith(t, db, flowshop.Private)), children)

			began := time.Now()
			_, err = db.(occurrence.Eraser).EraseOccurrence(ctx, occurrence.EraseOccurrence{Scope: scope, ID: occurrence.ID(scope, album.Trigger(), id), Operator: "ann"})
			require.NoError(t, err)
			t.Logf("%s: %d unfinished children in %v", id, children, time.Since(began))
			require.Empty(t, tablesWith(t, db, flowshop.Private))
		}
	})
}

// tablesWith returns the table of each row that has a text.
func tablesWith(t *testing.T, db processes.Database, text string) (names []string) {
	for _, table := range engine.Tables() {
		for row, err := range engine.Rows(t.Context(), processes.EngineOf(db), table) {
			require.NoError(t, err)
			if strings.Contains(fmt.Sprintf("%s", row), text) {
				names = append(names, table.Name)
			}
		}
	}
	return names
}
