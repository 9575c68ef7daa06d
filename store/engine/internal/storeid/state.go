package storeid

import (
	"context"
	"crypto/rand"
	"math"
	"slices"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/backfill"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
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

// evidence is what the rows of a store show of its claims.
type evidence int

const (
	noLease  evidence = iota
	anyLease          // of a job, perhaps by release 0.2, which gave jobs no keys and stored no definitions
	keyedLease
)

// sampledJobs is how many jobs are searched for a lease. They only matter if the rows of their kinds show none, and an
// unused store can have millions.
const sampledJobs = 50

var (
	firstJobs    = table.NewQuery(schema.OccurrenceTable, "", "queue_key number", table.Show("queue_key number epoch"))
	firstOwners  = table.NewQuery(schema.OwnerTable, "", "owner_key", table.Show("owner_key epoch"))
	firstEffects = table.NewQuery(schema.OutboxTable, "", "owner_key effect_id", table.Show("owner_key effect_id"))
)

// hasWork reports whether the store has a job or an effect.
func hasWork(ctx context.Context, db driver.Reader) (bool, error) {
	reads := []*driver.Read{
		&table.Find(firstJobs, schema.OccurrenceRow{Queue: math.MinInt64}).Read,
		&table.Find(firstEffects, schema.EffectRow{Owner: math.MinInt64}).Read,
		&table.Find(schema.NewJobsAfter, schema.BeforeNewJobs()).Read,
	}
	for _, read := range reads {
		read.Limit = 1
	}
	err := db.Read(ctx, reads...)
	return slices.ContainsFunc(reads, func(r *driver.Read) bool { return r.Found.Len() > 0 }), err
}

// findEvidence looks for the traces of leases. Those in the rows of job kinds outlast the pruning of the jobs.
func findEvidence(ctx context.Context, db driver.Reader) (evidence, error) {
	var isKeyed, isLeased, isDefined bool
	err := table.Each(ctx, db, schema.QueueTriggerTable, func(r schema.QueueTriggerRow) {
		isLeased = isLeased || r.Leases > 0 && r.Leases != jobqueue.CountAgain
		if jobqueue.HasDefinition(r) { // a claim stores it when a job is due, also if the kind is paused
			isDefined = true
			isKeyed = isKeyed || r.Paused.At.IsZero()
		}
	})
	if err == nil && !isKeyed {
		isKeyed, err = hasLeasedOwner(ctx, db)
	}
	if err == nil && !isKeyed && !isLeased {
		jobs := table.Find(firstJobs, schema.OccurrenceRow{Queue: math.MinInt64})
		jobs.Limit = sampledJobs
		err = db.Read(ctx, &jobs.Read)
		isLeased = slices.ContainsFunc(jobs.Rows(), func(r schema.OccurrenceRow) bool { return r.Epoch > 0 })
	}
	switch {
	case isKeyed || isLeased && isDefined:
		return keyedLease, err
	case isLeased:
		return anyLease, err
	}
	return noLease, err
}

// hasLeasedOwner searches the oldest owners for a relay's lease, and those from the first one with an effect on. An
// unused store can have millions.
func hasLeasedOwner(ctx context.Context, db driver.Reader) (bool, error) {
	effects := table.Find(firstEffects, schema.EffectRow{Owner: math.MinInt64})
	effects.Limit = 1
	if err := db.Read(ctx, &effects.Read); err != nil {
		return false, err
	}
	owners := table.Find(firstOwners, schema.OwnerRow{Key: math.MinInt64})
	owners.Limit = table.PageRows
	for e := range effects.Each {
		owners.Add(schema.OwnerRow{Key: e.Owner - 1})
	}
	err := db.Read(ctx, &owners.Read)
	return slices.ContainsFunc(owners.Rows(), func(r schema.OwnerRow) bool { return r.Lease.Epoch > 0 }), err
}
