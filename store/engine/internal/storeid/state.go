package storeid

import (
	"context"
	"crypto/rand"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/backfill"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// ErrLost keeps a store from sending its work again under other keys.
var ErrLost = &store.UnusableError{Reason: "the store has sent work under an id that it no longer has, so that work would be repeated under other idempotency keys. " +
	"After a restore, restore the whole backup again, into an empty database. " +
	"In a copy of a template, delete the rows '" + schema.IDProperty + "' and '" + schema.UnusedIDProperty + "' of the table store, " +
	"and insert a row '" + schema.IDProperty + "' with a random value. " +
	"If a test has emptied or dropped the tables under an open store, close all stores, and empty all tables again. See docs/run/restore.md"}

// A stage is what a request needs of the id. Each includes those before it.
type stage int

const (
	existing stage = iota
	checked        // no work was sent under another id
	inUse          // it has no mark
)

// A state is what the store's properties say about its id.
type state struct {
	id          string // "" if it has none
	isUnused    bool
	isImporting bool
}

func (s state) hasReached(goal stage) bool { return s.id != "" && (goal == existing || !s.isUnused) }

func readState(ctx context.Context, db driver.Reader) (state, error) {
	read := findState()
	if err := db.Read(ctx, &read.Read); err != nil {
		return state{}, err
	}
	return stateOf(read), nil
}

func findState() *table.Read[schema.PropertyRow] {
	read := table.Find(schema.PropertyByName)
	for _, name := range []string{schema.IDProperty, schema.UnusedIDProperty, schema.ImportProperty} {
		read.Add(schema.PropertyRow{Name: name})
	}
	return read
}

func stateOf(read *table.Read[schema.PropertyRow]) (s state) {
	for row := range read.Each {
		switch row.Name {
		case schema.IDProperty:
			s.id = row.Value
		case schema.UnusedIDProperty:
			s.isUnused = true
		case schema.ImportProperty:
			s.isImporting = true
		}
	}
	return s
}

// inspect returns the state, and [ErrLost] if it contradicts the store's work. It looks at that work only if the id has
// not reached goal.
func inspect(ctx context.Context, db driver.Reader, goal stage) (s state, found evidence, err error) {
	s, err = readState(ctx, db)
	for err == nil && !s.isImporting && !s.hasReached(goal) {
		found, err = findEvidence(ctx, db)
		if err != nil || found == noLease {
			break
		}
		before := s
		s, err = readState(ctx, db) // another process may have made and used the id since the first read
		if err != nil || s != before {
			continue
		}
		if s.id == "" && found == anyLease { // a store from before jobs had keys
			break
		}
		err = ErrLost
	}
	return s, found, err
}

// Check returns [ErrLost] if claims would. It writes nothing.
func Check(ctx context.Context, db driver.Reader) error {
	_, _, err := inspect(ctx, db, checked)
	return err
}

// plan returns the writes that bring the id to a stage, and the state after them. Of two transactions that make an id,
// one fails to insert its row, and its driver repeats it.
func (k *Keeper) plan(ctx context.Context, db driver.Reader, goal stage) (s state, writes []driver.Write, _ error) {
	s, found, err := inspect(ctx, db, goal)
	if err != nil || s.isImporting || s.hasReached(goal) {
		return s, nil, err
	}

	if s.id == "" {
		s.id = rand.Text()
		if former := k.cache.former.Load(); former != nil { // other processes may still know it
			s.id = *former
		}
		writes = append(writes, table.Insert(schema.PropertyTable, schema.PropertyRow{Name: schema.IDProperty, Value: s.id}).Write)
		if k.backfill.IsDone() { // a store without an id has no position: see [backfill.Property]
			writes = append(writes, table.Put(schema.PropertyTable, backfill.Finished()).Write)
		}
	}
	mark := schema.PropertyRow{Name: schema.UnusedIDProperty, Value: "yes"}
	wasMarked := s.isUnused
	s.isUnused = goal != inUse && found == noLease
	switch {
	case s.isUnused && !wasMarked:
		writes = append(writes, table.Put(schema.PropertyTable, mark).Write)
	case wasMarked && !s.isUnused:
		writes = append(writes, table.Delete(schema.PropertyTable, mark).Write)
	}
	return s, writes, nil
}
