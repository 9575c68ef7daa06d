package engine_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// afterKeyRead calls a function after the first read of a unique key.
type afterKeyRead struct {
	driver.Driver
	interrupt func()
}

func (d *afterKeyRead) Read(ctx context.Context, reads ...*driver.Read) error {
	err := d.Driver.Read(ctx, reads...)
	if len(reads) > 0 && reads[0].Table.Name == "unique_keys" && d.interrupt != nil {
		d.interrupt()
		d.interrupt = nil
	}
	return err
}

func TestFindPassesOverAJobThatLosesItsKeyMeanwhile(t *testing.T) {
	scope := countersign.DefaultScope()
	job := occurrence.Define[int]("job", occurrence.JobOptions{})
	for name, removeKey := range map[string]func(db *memory.Store, id string) error{
		"pruned": func(db *memory.Store, _ string) error {
			_, err := db.PruneOccurrences(t.Context(), occurrence.PruneOccurrences{Scope: scope, State: occurrence.Cancelled})
			return err
		},
		"erased": func(db *memory.Store, id string) error {
			_, err := db.EraseOccurrence(t.Context(), occurrence.EraseOccurrence{Scope: scope, ID: id, Operator: "ann"})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			db := memory.New()
			first, err := job.Record(t.Context(), db, 1, &occurrence.RecordOptions{ID: "first", UniqueKey: "key"})
			require.NoError(t, err)
			interrupted := &afterKeyRead{Driver: engine.DriverOf(db.Store), interrupt: func() {
				_, err := job.Record(t.Context(), db, 2, &occurrence.RecordOptions{ID: "second", UniqueKey: "key", Replace: true})
				require.NoError(t, err)
				require.NoError(t, removeKey(db, first.ID))
			}}
			finder := engine.New(interrupted, engine.Options{BusyTimeout: time.Minute})
			id, err := finder.FindUniqueKey(t.Context(), occurrence.FindUniqueKey{Scope: scope, Trigger: "job", UniqueKey: "key"})
			require.NoError(t, err)
			assert.Equal(t, "second", id)
		})
	}
}
