package storeid

import (
	"context"
	"math"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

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
