//go:build unix

package upgrade

import (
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

// The flows are those that the stores of the next release will have.
func TestFlowsGoOnAfterAnImport(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	clock := newClock(time.Date(2026, 12, 22, 9, 0, 0, 0, time.UTC))
	var export []byte
	use(t, newPlace(t, "sqlite"), clock, func(db processes.Database) {
		fill(t, db, clock)
		export = exportOf(t, processes.EngineOf(db))
	})
	at := newPlace(t, "sqlite")
	importInto(t, at, clock, export)
	use(t, at, clock, func(db processes.Database) {
		checkRecords(t, db)
		finishFlows(t, db, clock)
		checkRecords(t, db)
	})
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
	processes.AtPlace(t, "mongo", func(t *testing.T, at processes.Place) {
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
