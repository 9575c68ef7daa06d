package events

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/seal"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/internal/contended"
)

var (
	anyClaims = table.NewQuery(schema.ClaimTable, "sequence_key", "", table.Show("sequence_key index_key source"))
	moveIndex = table.Setting(&schema.SequenceTable.Table, "indexed building through")
)

// completeIndex completes a sequence's constraint index.
func (e *Events) completeIndex(ctx context.Context, s eventlog.Sequence) error {
	for {
		progress, err := e.BuildIndex(ctx, s)
		if errors.Is(err, countersign.ErrUnknownOutcome) { // of the index only: nothing was appended
			return &store.UnavailableError{Reason: "the constraint index was not completed", Err: err}
		}
		if err != nil || progress.Complete {
			return err
		}
	}
}

// BuildIndex implements [eventlog.Indexer].
func (e *Events) BuildIndex(ctx context.Context, s eventlog.Sequence) (progress eventlog.IndexProgress, err error) {
	if err := e.check(ctx, s.Check()); err != nil {
		return eventlog.IndexProgress{}, err
	}
	s = s.Named()
	for stale := true; stale; {
		catalog, err := e.catalog(ctx, s.Namespace.EventStore)
		if err != nil {
			return eventlog.IndexProgress{}, err
		}
		err = e.change(ctx, eventlog.OpIndex, s, func(ctx context.Context, tx driver.Tx) (err error) {
			if server, ok := tx.(contended.Tx); ok {
				server.ExpectSlowWork() // a page of events can travel for long, and the key store is asked for their keys
			}
			progress, stale, err = buildIndex(ctx, tx, e.sealer.Within(tx), s, catalog)
			return err
		})
		if err != nil {
			return eventlog.IndexProgress{}, err
		}
		if stale {
			e.forgetCatalog(s.Namespace.EventStore)
		}
	}
	return progress, nil
}

// keysTime is how long one step asks the key store for keys. Servers end transactions that are idle
// for long.
const keysTime = 2 * time.Second

// buildIndex carries out the next step. It is stale if the constraints have changed since the
// catalog was compiled.
func buildIndex(ctx context.Context, tx driver.Tx, keys *seal.Sealer, s eventlog.Sequence, catalog *catalog) (progress eventlog.IndexProgress, stale bool, err error) {
	sequence := table.Find(schema.LockSequence, schema.SequenceRow{Sequence: s})
	eventStore := table.Find(schema.EventStoreByName, schema.EventStoreRow{Name: s.Namespace.EventStore})
	if err := tx.Read(ctx, &sequence.Read, &eventStore.Read); err != nil || sequence.Found.Len() == 0 {
		return eventlog.IndexProgress{Complete: true}, false, err
	}
	for found := range eventStore.Each {
		if !found.ChangedAt.Equal(catalog.changed) {
			return progress, true, nil
		}
	}
	row := sequence.Row(0)
	step := catalog.NextReindexStep(row.IndexState)
	state := step.State
	var claims []driver.Write
	switch {
	case step.Clears:
		old := table.Find(anyClaims, schema.ClaimRow{Sequence: row.Key})
		old.Limit = eventrules.ReindexPage
		if err := tx.Read(ctx, &old.Read); err != nil {
			return progress, false, err
		}
		claims = []driver.Write{table.Delete(schema.ClaimTable, old.Rows()...).Write}
		state = catalog.Cleared(state, old.Found.Len())
	case !step.Done:
		events, through, err := findEvents(ctx, tx, row.Key, step.Filter, state.Through, catalog.IndexPageSize())
		started := time.Now()
		for i := 0; err == nil && i < len(events); i++ {
			if i > 0 && time.Since(started) > keysTime {
				through = events[i].Number
				events = events[:i]
				break
			}
			err = keys.OpenEvents(ctx, events[i:i+1]) // an erased one has no values
		}
		if err != nil {
			return progress, false, err
		}
		slice := &eventrules.Slice{Exists: true}
		if err := readClaims(ctx, tx, row.Key, catalog.IndexTouch(s, state, events), slice); err != nil {
			return progress, false, err
		}
		state = catalog.IndexEvents(slice, state, events, through)
		changes := slice.Changes()
		claims = claimWrites(row.Key, changes.DeleteClaims, changes.InsertClaims)
	}
	progress = eventlog.IndexProgress{Through: state.Through, Next: state.Next, Complete: state.Indexed == catalog.Constraints}
	if progress.Complete {
		progress.Through = state.Next
	}
	if state == row.IndexState && claims == nil {
		return progress, false, nil
	}
	moved := table.Update(schema.SequenceTable, moveIndex)
	moved.Add(schema.SequenceRow{Key: row.Key, Sequence: s, IndexState: state})
	return progress, false, tx.Write(ctx, append(claims, moved.Write)...)
}

var (
	claimBySource = table.NewQuery(schema.ClaimTable, "sequence_key index_key source", "")
	claimByValue  = table.NewQuery(schema.ClaimTable, "sequence_key index_key value_key", "")
)

func readClaims(ctx context.Context, r driver.Reader, key int64, t eventrules.Touch, s *eventrules.Slice) error {
	bySource := table.Find(claimBySource)
	byValue := table.Find(claimByValue)
	findClaims(key, t, bySource, byValue)
	if len(t.ClaimKeys)+len(t.ClaimValues) == 0 {
		return nil
	}
	if err := r.Read(ctx, &bySource.Read, &byValue.Read); err != nil {
		return err
	}
	for _, row := range append(bySource.Rows(), byValue.Rows()...) {
		s.AddClaim(row.Claim)
	}
	return nil
}

func findClaims(key int64, t eventrules.Touch, bySource, byValue *table.Read[schema.ClaimRow]) {
	for _, k := range t.ClaimKeys {
		bySource.Add(schema.ClaimRow{Sequence: key, Claim: eventrules.Claim{Index: k.Index, Source: k.Source}})
	}
	for _, v := range t.ClaimValues {
		byValue.Add(schema.ClaimRow{Sequence: key, Claim: eventrules.Claim{Index: v.Index, Value: v.Value}})
	}
}

func claimWrites(key int64, deleted []eventrules.ClaimKey, inserted []eventrules.Claim) []driver.Write {
	if len(deleted)+len(inserted) == 0 {
		return nil
	}
	gone := table.Delete(schema.ClaimTable)
	added := table.Insert(schema.ClaimTable)
	for _, k := range deleted {
		gone.Add(schema.ClaimRow{Sequence: key, Claim: eventrules.Claim{Index: k.Index, Source: k.Source}})
	}
	for _, c := range inserted {
		added.Add(schema.ClaimRow{Sequence: key, Claim: c})
	}
	return []driver.Write{gone.Write, added.Write}
}
